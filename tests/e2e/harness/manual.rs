//! Takes the recipes out of the manual.

const PAGES: [&str; 3] = [
    include_str!("../../../docs/HAPROXY.md"),
    include_str!("../../../docs/WEEKLY.md"),
    include_str!("../../../docs/INSTALL.md"),
];

/// Returns the text below this heading, up to the next heading.
pub fn section(heading: &str) -> &'static str {
    let found = PAGES.iter().find_map(|page| page.split_once(&format!("# {heading}\n")));
    found.unwrap_or_else(|| panic!("no {heading}")).1.split("\n##").next().unwrap()
}

pub fn blocks(heading: &str, language: &str) -> Vec<&'static str> {
    let fenced = section(heading).split("```").skip(1).step_by(2);
    fenced.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}
