//! Keeps the generated parts of the manual current. `UPDATE_EXPECT=1 cargo test reference` writes them.

use std::path::Path;

/// Asserts that `page` in `docs/` has `text` between the marks `<!-- generated from SOURCE -->` and `<!-- end -->`, for
/// each source and its text.
pub fn assert_current(page: &str, parts: &[(impl AsRef<str>, String)]) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(page);
    let mut current = std::fs::read_to_string(&path).unwrap();
    for (source, text) in parts {
        let mark = format!("<!-- generated from {} -->\n", source.as_ref());
        let start = current.find(&mark).unwrap_or_else(|| panic!("{page} lacks {mark}")) + mark.len();
        let end = start + current[start..].find("<!-- end -->").unwrap();
        current.replace_range(start..end, &format!("\n{text}\n"));
    }
    expect_test::expect_file![path].assert_eq(&current);
}

/// Formats a Markdown table.
pub fn table<const COLUMNS: usize>(
    header: [&str; COLUMNS],
    rows: impl IntoIterator<Item = [String; COLUMNS]>,
) -> String {
    let mut lines = vec![format!("| {} |", header.join(" | ")), format!("|{}", "---|".repeat(COLUMNS))];
    for row in rows {
        lines.push(format!("| {} |", row.map(|cell| cell.replace('|', "\\|")).join(" | ")));
    }
    lines.join("\n") + "\n"
}
