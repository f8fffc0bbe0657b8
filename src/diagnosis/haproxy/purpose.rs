//! Tells the sections of HAProxy's configuration that only show statistics or health from those that serve clients. A
//! section counts as a service unless its lines prove otherwise.

use std::collections::BTreeMap;

/// What the lines of one `frontend`, `listen` or `backend` do with a request.
#[derive(Default)]
struct Section {
    shows_status: bool,
    serves: bool,
    default_backend: Option<String>,
    other_backends: Vec<String>,
}

#[derive(Default)]
pub(super) struct Purposes {
    finished: Vec<Section>,
    current: Section,
    /// The number of each section to which a frontend can refer.
    backends: BTreeMap<String, usize>,
    is_in_defaults: bool,
    /// The `default_backend` of the latest `defaults` section.
    inherited: Option<String>,
}

impl Purposes {
    /// The number of the section to which the latest line belongs.
    pub(super) fn current(&self) -> usize {
        self.finished.len()
    }

    pub(super) fn line(&mut self, words: &[&str]) {
        match words {
            ["defaults", ..] => {
                self.inherited = None;
                self.begin(None);
                self.is_in_defaults = true;
            }
            ["frontend" | "global" | "peers" | "ring" | "log-forward", ..] => self.begin(None),
            ["listen" | "backend", name, ..] => self.begin(Some(name)),
            ["default_backend", name, ..] if self.is_in_defaults => self.inherited = Some((*name).to_owned()),
            ["default_backend", name, ..] => self.current.default_backend = Some((*name).to_owned()),
            ["use_backend", name, ..] => self.current.other_backends.push((*name).to_owned()),
            ["stats" | "monitor-uri", ..]
            | ["mode", "health"]
            | ["http-request", "use-service", "prometheus-exporter", ..] => self.current.shows_status = true,
            ["server" | "server-template" | "dispatch" | "redirect", ..]
            | ["http-request", "redirect" | "return" | "use-service", ..] => self.current.serves = true,
            _ => {}
        }
    }

    fn begin(&mut self, backend_name: Option<&str>) {
        let next = Section { default_backend: self.inherited.clone(), ..Section::default() };
        self.finished.push(std::mem::replace(&mut self.current, next));
        self.backends.extend(backend_name.map(|name| (name.to_owned(), self.finished.len())));
        self.is_in_defaults = false;
    }

    fn section(&self, number: usize) -> &Section {
        self.finished.get(number).unwrap_or(&self.current)
    }

    /// Returns true if the section and its backends show a status page, and serve nothing else.
    pub(super) fn only_shows_status(&self, number: usize) -> bool {
        let section = self.section(number);
        let names = section.default_backend.iter().chain(&section.other_backends);
        let backends = names.map(|name| Some(self.section(*self.backends.get(name)?)));
        // A backend whose name is computed for each request may be any backend.
        let Some(involved) = backends.chain([Some(section)]).collect::<Option<Vec<_>>>() else {
            return false;
        };
        involved.iter().any(|one| one.shows_status) && !involved.iter().any(|one| one.serves)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns true if the section with the line `bind` only shows status. A semicolon in `text` ends a line.
    fn is_status_page(text: &str) -> bool {
        let (mut purposes, mut section) = (Purposes::default(), None);
        for line in text.split(';') {
            let words: Vec<&str> = line.split_whitespace().collect();
            purposes.line(&words);
            section = section.or((words == ["bind"]).then_some(purposes.current()));
        }
        purposes.only_shows_status(section.unwrap())
    }

    #[test]
    fn stats_and_health_pages_are_not_services() {
        for text in [
            "listen stats; bind; stats enable; listen web; server one",
            "frontend health; monitor-uri /up; bind",
            "frontend metrics; bind; http-request use-service prometheus-exporter if { path /metrics }",
            "frontend stats; bind; default_backend page; backend page; stats uri /; backend web; server one",
        ] {
            assert!(is_status_page(text), "{text}");
        }
    }

    #[test]
    fn a_service_may_include_a_status_page() {
        for text in [
            "listen web; bind; stats enable; server one",
            "frontend web; bind; monitor-uri /up; default_backend app; backend app; server one",
            "frontend web; bind; monitor-uri /up; use_backend %[req.hdr(host)]",
            "frontend web; bind; monitor-uri /up; http-request redirect scheme https",
            "defaults; default_backend app; frontend web; bind; stats enable; backend app; server one",
            "defaults; stats enable; frontend web; bind",
        ] {
            assert!(!is_status_page(text), "{text}");
        }
    }
}
