//! Takes the recipes out of docs/HAPROXY.md and docs/MAINTENANCE.md.

const PAGE: &str =
    concat!(include_str!("../../../docs/HAPROXY.md"), "\n## ", include_str!("../../../docs/MAINTENANCE.md"));

pub fn section(heading: &str) -> &'static str {
    let (_, rest) = PAGE.split_once(&format!("\n## {heading}\n")).unwrap_or_else(|| panic!("no {heading}"));
    rest.split("\n## ").next().unwrap()
}

pub fn blocks(heading: &str, language: &str) -> Vec<&'static str> {
    let fenced = section(heading).split("```").skip(1).step_by(2);
    fenced.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}
