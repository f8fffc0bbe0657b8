//! The source and the docs checked against their own rules, where the manifests cannot do that.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

struct Source {
    module: String,
    path: PathBuf,
    /// Code without comment lines.
    code: String,
}

fn sources() -> Vec<Source> {
    let mut found = Vec::new();
    let mut dirs = vec![Path::new(ROOT).join("src")];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(&dir).expect("src is there") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                dirs.push(path);
            } else if path.extension().is_some_and(|e| e == "rs") {
                found.push(read(path));
            }
        }
    }
    assert!(found.len() > 40, "only {} files were found", found.len());
    found
}

fn read(path: PathBuf) -> Source {
    let text = std::fs::read_to_string(&path).expect("a source file");
    let inside = path.strip_prefix(Path::new(ROOT).join("src")).expect("under src");
    let depth = if inside.starts_with("vipctl") { 2 } else { 1 };
    let first = inside.iter().take(depth).collect::<PathBuf>().display().to_string();
    let module = first.trim_end_matches(".rs").to_owned();
    let lines = text.lines().filter(|l| !l.trim_start().starts_with("//"));
    Source { module, path: path.clone(), code: lines.collect::<Vec<_>>().join("\n") }
}

fn is_test(source: &Source) -> bool {
    source.path.components().any(|c| c.as_os_str() == "tests" || c.as_os_str() == "tests.rs")
}

/// A fuzz target's way in: in no released program, as `no_released_program_has_a_fuzz_target` sees to.
fn is_fuzz(source: &Source) -> bool {
    source.path.file_name().is_some_and(|name| name == "fuzz.rs")
}

/// The standard library needs no entry in a manifest.
#[test]
fn the_judgement_is_pure() {
    let impure = ["std::time::Instant", "SystemTime", "std::fs", "std::thread", "async ", ".await"];
    let mut wrong = Vec::new();
    for source in sources().iter().filter(|s| ["engine", "model"].contains(&s.module.as_str())) {
        for word in impure.iter().filter(|w| source.code.contains(**w)) {
            wrong.push(format!("{} names {word}", source.path.display()));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Cargo only rejects cycles. These are the limits that ARCHITECTURE.md promises, also for indirect dependencies.
#[test]
fn the_manifests_keep_their_limits() {
    fn all_of(name: &str) -> BTreeSet<String> {
        let path = Path::new(ROOT).join("src").join(name).join("Cargo.toml");
        let manifest: toml::Table = text_of(&path).parse().expect("TOML");
        let direct = manifest["dependencies"].as_table().expect("a table");
        let own = direct.keys().filter(|key| key.starts_with("vip"));
        own.flat_map(|key| all_of(&key.replace("vipd-", "").replace("vipctl-", "vipctl/")))
            .chain(direct.keys().cloned())
            .collect()
    }
    let pure = ["vipd-model", "jiff", "serde", "serde_json", "strum", "thiserror"].map(str::to_owned).into();
    assert_eq!(all_of("engine").difference(&pure).count(), 0, "{:?}", all_of("engine"));
    let ctl = "vipctl/command-line";
    for (name, barred) in [(ctl, "vipd-engine"), (ctl, "vipd-vpc"), ("node", "vipd-vpc")] {
        assert!(!all_of(name).contains(barred), "{name} depends on {barred}");
    }
    let fuzzers = text_of(&Path::new(ROOT).join("tests/fuzz/Cargo.lock"));
    for library in
        sources().iter().filter(|source| source.path.ends_with(Path::new(&source.module).join("lib.rs")))
    {
        let name = library.module.as_str();
        let has = |prefix: &str| all_of(name).iter().any(|one| one.starts_with(prefix));
        assert!(name == "vpc" || !has("aws-"), "{name} depends on the SDK");
        let manifest = text_of(&library.path.with_file_name("Cargo.toml"));
        let names_raft =
            manifest.lines().any(|line| line.starts_with("openraft") || line.starts_with("sled"));
        assert_eq!(names_raft, name == "raft", "{name}");
        let workspace = text_of(&Path::new(ROOT).join("Cargo.toml"));
        assert!(workspace.contains(&format!("\n    \"src/{name}\",")), "default-members lacks {name}");
        let package = format!("vipd-{name}").replace("vipd-vipctl/", "vipctl-");
        assert!(fuzzers.contains(&format!("name = \"{package}\"")), "tests/fuzz/Cargo.lock lacks {name}");
    }
}

/// cluster/scripts/run-tests.sh selects the release tier by the reason, so a test with another reason would never run.
#[test]
fn every_ignored_test_says_who_runs_it() {
    let grep = ["grep", "-hE", r"^\s*#\[ignore", "--", "*.rs"];
    let found = std::process::Command::new("git").args(grep).current_dir(ROOT).output().expect("git runs");
    let lines = String::from_utf8(found.stdout).expect("text");
    assert!(lines.lines().count() > 100, "{lines}");
    for line in lines.lines() {
        assert!(
            ["\"test.sh: ", "\"release: ", "\"variant: ", "\"by hand: ", "\"run by "]
                .iter()
                .any(|reason| line.contains(reason)),
            "{line}"
        );
    }
}

/// A test that built the cache's path by itself could use a tool that its tier does not install.
#[test]
fn only_one_file_knows_the_cache_of_tools() {
    let grep = ["grep", "-lE", r#"var(_os)?\("XDG_CACHE_HOME|"\.cache"#, "--", "*.rs"];
    let found = std::process::Command::new("git").args(grep).current_dir(ROOT).output().expect("git runs");
    assert_eq!(String::from_utf8_lossy(&found.stdout), "tests/common/tool.rs\n");
}

#[test]
fn one_script_sets_the_version() {
    let (copy, version) = (tempfile::tempdir().expect("a directory"), env!("CARGO_PKG_VERSION"));
    let script = format!(
        "git ls-files -z Cargo.toml '*Cargo.lock' README.md docs cluster/scripts/version.sh | xargs -0 cp --parents -t \"$0\"
         cd \"$0\"; cluster/scripts/version.sh 91.2.3 >&2
         grep -rnwP '(?<![0-9][.])\\Q{version}\\E' Cargo.toml README.md docs || true
         grep -h -A1 '^name = \"vip' Cargo.lock tests/fuzz/Cargo.lock | grep -F '\"{version}\"' || true
         grep -h -B1 -F '\"91.2.3\"' Cargo.lock | grep '^name' | grep -v '\"vip' || true"
    );
    let mut shell = std::process::Command::new("sh");
    let output = shell.args(["-ec", &script]).arg(copy.path()).current_dir(ROOT).output().expect("sh runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        "",
        "the script has missed these lines, or changed them wrongly"
    );
}

#[test]
fn no_released_program_has_a_fuzz_target() {
    let mut found = 0;
    for source in sources() {
        for (before, _) in source.code.match_indices("mod fuzz;").map(|(at, _)| source.code.split_at(at)) {
            // The last line of it is the `pub` of this one.
            let cfg = before.lines().rev().nth(1).unwrap_or_default();
            assert!(
                cfg.contains("any(test, fuzzing)") || cfg.contains("cfg(debug_assertions)"),
                "{}: {cfg}",
                source.path.display()
            );
            found += 1;
        }
    }
    assert_eq!(found, sources().iter().filter(|s| is_fuzz(s)).count());
}

#[test]
fn only_tests_make_a_permit_of_their_own() {
    let (mut wrong, mut minted) = (Vec::new(), Vec::new());
    for source in sources().iter().filter(|s| !is_test(s) && !is_fuzz(s)) {
        // The part of a file before its own tests, without the definition itself.
        let shipped = source.code.split("mod tests {").next().unwrap_or_default();
        let path = source.path.display().to_string();
        if shipped.replace("pub fn for_tests(", "").contains("for_tests(") {
            wrong.push(path.clone());
        }
        minted.extend(shipped.matches("Permit::mint(").map(|_| path.clone()));
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert!(matches!(&minted[..], [one] if one.ends_with("src/engine/decide/mod.rs")), "{minted:#?}");
}

/// A test named `fault_25_...` belongs to case 25. Every case has a row and a test.
#[test]
fn docs_faults_lists_the_faults_that_have_tests() {
    let rows: BTreeSet<u32> =
        include_str!("../docs/internals/FAULTS.md").lines().filter_map(case_of_row).collect();
    let root = Path::new(ROOT);
    let mut tested: BTreeSet<u32> = BTreeSet::new();
    for path in ["src", "tests", "cluster"].iter().flat_map(|part| files(&root.join(part))) {
        tested.extend(text_of(&path).lines().filter_map(case_of_test));
    }
    assert!(tested.len() > 40, "only {} cases have a test", tested.len());
    assert_eq!(rows, tested, "the rows of docs/internals/FAULTS.md, and the cases that have a test");
}

/// Every test that TESTING.md and SIMULATION.md name exists. Their list of properties is that of the source.
#[test]
fn docs_testing_names_what_is_in_the_source() {
    let text = concat!(
        include_str!("../docs/internals/SIMULATION.md"),
        include_str!("../docs/internals/TESTING.md")
    );
    let root = Path::new(ROOT);
    let code: String = ["src", "tests"]
        .iter()
        .flat_map(|part| files(&root.join(part)))
        .map(|path| std::fs::read_to_string(path).expect("a source file"))
        .collect();
    // A name of four words or more that is no setting's is a test's.
    let is_name = |word: &&str| {
        word.matches('_').count() >= 3
            && word.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
    };
    let words = text.split(|c: char| !(c.is_alphanumeric() || c == '_'));
    let tests: BTreeSet<&str> = words.filter(is_name).collect();
    assert!(tests.len() > 5, "only {} names of tests were found", tests.len());
    let modules = files(&root.join("tests/sim/invariants")).into_iter();
    let modules = modules.filter_map(|path| Some(path.file_stem()?.to_str()?.to_owned()));
    let modules: BTreeSet<String> = modules.filter(|name| name != "mod").collect();
    let tests: Vec<_> = tests.into_iter().filter(|name| !modules.contains(*name)).collect();
    let unknown: Vec<_> = tests.iter().filter(|name| !code.contains(&format!("fn {name}("))).collect();
    assert!(unknown.is_empty(), "the docs name tests that are not there: {unknown:#?}");

    let rows = named_in(after(text, "| of | what holds |"), 2);
    assert_eq!(rows, modules, "the properties' files");
}

const GENERATED_TABLES: &str = "benches/results/PERFORMANCE-TABLES.md";

#[test]
fn docs_contents_list_every_page() {
    let docs = Path::new(ROOT).join("docs");
    let contents = text_of(&docs.join("SUMMARY.md"));
    for page in pages().iter().filter_map(|page| page.strip_prefix(&docs).ok()) {
        let is_listed = contents.contains(&format!("]({})", page.display()));
        let is_exempt = page == Path::new("SUMMARY.md") || page.starts_with("internals/decisions");
        assert!(is_listed || is_exempt, "docs/SUMMARY.md has no link to {}", page.display());
    }
}

#[test]
fn docs_links_lead_to_pages_and_headings() {
    let (mut followed, mut wrong) = (0, Vec::new());
    for page in pages() {
        let text = text_of(&page);
        let links = text.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
        for link in links.filter(|link| !link.starts_with("http")) {
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            if !target.exists() || !has_heading(&target, heading) {
                wrong.push(format!("{} links to {link}", page.display()));
            }
            followed += 1;
        }
    }
    assert!(followed > 200, "only {followed} links were found");
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Messages, alerts, scripts and comments name a page by its file name, and a heading as [`heading_after`] reads it.
#[test]
fn docs_named_in_the_source_exist() {
    let root = Path::new(ROOT);
    let is_text = |path: &PathBuf| {
        let extensions =
            ["rs", "proto", "sh", "yml", "toml", "conf", "service", "tf", "tftpl", "json", "cfg"];
        path.extension().is_some_and(|found| extensions.iter().any(|known| found == *known))
    };
    let directories = ["src", "tests", "benches", "proto", "cluster"];
    let (mut named, mut wrong) = (0, Vec::new());
    for path in directories.iter().flat_map(|directory| all_files(&root.join(directory))).filter(is_text) {
        // A string literal can go on in the next line.
        let text: String = text_of(&path).split("\\\n").map(str::trim_start).collect();
        for (at, extension) in text.match_indices(".md") {
            let stem = text[..at].rsplit(|c: char| !(c.is_ascii_uppercase() || c == '-')).next();
            let Some(stem) = stem.filter(|stem| !stem.is_empty()) else { continue };
            let name = format!("{stem}{extension}");
            let places = ["", "docs", "docs/internals", "benches/results"]
                .map(|directory| root.join(directory).join(&name));
            let page = places.into_iter().find(|page| page.exists());
            let heading = heading_after(&text[at + extension.len()..]);
            if !page.is_some_and(|page| has_heading(&page, &heading)) {
                wrong.push(format!("{} names {name} {heading}", path.display()));
            }
            named += 1;
        }
    }
    assert!(named > 100, "only {named} names of pages were found");
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// The anchor of the heading that follows a page's name as `#its-anchor` or as `, "Its text"`. Empty if none does.
fn heading_after(rest: &str) -> String {
    if let Some(rest) = rest.strip_prefix('#') {
        return rest.chars().take_while(|c| c.is_alphanumeric() || *c == '-').collect();
    }
    // Inside a string literal the quotation marks are escaped.
    let quoted = rest.strip_prefix(", \"").or_else(|| rest.strip_prefix(", \\\""));
    anchor(quoted.and_then(|rest| rest.split('"').next()).unwrap_or_default())
}

/// Whether the page has a heading with this anchor. The empty anchor stands for the whole page.
fn has_heading(page: &Path, wanted: &str) -> bool {
    if wanted.is_empty() {
        return true;
    }
    let text = text_of(page);
    let outside_code = text.split("```").step_by(2).flat_map(str::lines);
    outside_code
        .filter(|line| line.starts_with('#'))
        .any(|line| anchor(line.trim_start_matches('#')) == wanted)
}

/// A heading's anchor, as GitHub forms it.
fn anchor(heading: &str) -> String {
    let kept = heading.trim().chars().filter(|c| c.is_alphanumeric() || [' ', '-', '_'].contains(c));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

fn pages() -> Vec<PathBuf> {
    let root = Path::new(ROOT);
    let mut pages = all_files(&root.join("docs"));
    pages.retain(|path| path.extension().is_some_and(|e| e == "md"));
    let others = ["README.md", "CONTRIBUTING.md", "CHANGELOG.md", "benches/README.md", GENERATED_TABLES];
    pages.extend(others.map(|page| root.join(page)));
    pages
}

fn text_of(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// What follows `mark`, to the end of that block or section.
fn after<'a>(text: &'a str, mark: &str) -> &'a str {
    let (_, rest) = text.split_once(mark).unwrap_or_else(|| panic!("{mark} is not there"));
    let end = ["\n}", "\n### ", "\n## "].iter().filter_map(|end| rest.find(end)).min();
    &rest[..end.unwrap_or(rest.len())]
}

/// What stands in backticks in that column of a table's rows.
fn named_in(text: &str, column: usize) -> BTreeSet<String> {
    let rows = text.lines().filter(|l| l.starts_with("| ")).map(|l| l.trim_matches('|'));
    let cells = rows.filter_map(|row| row.split('|').nth(column));
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(ToOwned::to_owned).collect()
}

/// The number of the case in a row of FAULTS.md.
fn case_of_row(line: &str) -> Option<u32> {
    line.strip_prefix("| ")?.split_once(" | ")?.0.parse().ok()
}

/// The number of the case in the first line of a test.
fn case_of_test(line: &str) -> Option<u32> {
    let name = line.trim_start().trim_start_matches("async ").strip_prefix("fn fault_")?;
    name.split_once('_')?.0.parse().ok()
}

fn files(dir: &Path) -> Vec<PathBuf> {
    all_files(dir).into_iter().filter(|path| path.extension().is_some_and(|e| e == "rs")).collect()
}

fn all_files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).expect("a folder").map(|entry| entry.expect("an entry").path());
    entries.flat_map(|path| if path.is_dir() { all_files(&path) } else { vec![path] }).collect()
}

/// The compiler holds each crate to it; this holds each crate to having asked. What ships is built with
/// overflow checks, and a panic, be it theirs, ends the process (`vipd/phases.rs: die_whole`).
#[test]
fn every_crate_forbids_unsafe_code_and_a_release_checks_for_overflow() {
    let read = |path: &str| std::fs::read_to_string(Path::new(ROOT).join(path)).expect("a manifest");
    let root: toml::Table = read("Cargo.toml").parse().expect("TOML");
    let forbids = |lints: &toml::Value| lints["rust"]["unsafe_code"].as_str() == Some("forbid");
    assert!(forbids(&root["workspace"]["lints"]));
    assert_eq!(root["profile"]["release"]["overflow-checks"].as_bool(), Some(true));
    let members = root["workspace"]["members"].as_array().expect("members");
    let members = members.iter().map(|m| format!("{}/Cargo.toml", m.as_str().expect("a path")));
    let libraries = sources().into_iter().filter(|s| s.path.ends_with("lib.rs") && s.module != "lib");
    let libraries = libraries.map(|source| format!("src/{}/Cargo.toml", source.module));
    for manifest in members.chain(libraries).chain(["Cargo.toml".to_owned()]) {
        let table: toml::Table = read(&manifest).parse().expect("TOML");
        let lints = table.get("lints").unwrap_or_else(|| panic!("{manifest} asks for no lints"));
        let inherits = lints.get("workspace").and_then(toml::Value::as_bool) == Some(true);
        assert!(inherits || forbids(lints), "{manifest} does not forbid unsafe code");
    }
}

/// The other files of `decide/` may only read the engine, so that each part alone changes its state.
#[test]
fn only_the_step_and_the_stages_change_the_engine() {
    let allowed = ["step.rs", "dispatch.rs", "claiming.rs", "handover.rs"];
    let directory = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src/engine/decide");
    let is_checked =
        |path: &PathBuf| ["lead/owning", "tests"].iter().all(|part| !path.starts_with(directory.join(part)));
    for path in files(&directory).into_iter().filter(is_checked) {
        let text = std::fs::read_to_string(&path).expect("a source file");
        let mut blocks = text.split("\nimpl Engine {").skip(1).filter_map(|rest| rest.split("\n}\n").next());
        let changes = blocks.any(|block| block.contains("&mut self"));
        assert_eq!(changes, allowed.iter().any(|name| path.ends_with(name)), "{}", path.display());
    }
}

/// A reader understands a part from its directory alone.
#[test]
fn the_parts_do_not_know_the_engine() {
    let decide = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src/engine/decide");
    let entries = |directory: PathBuf| {
        directory.read_dir().expect("a directory").map(|entry| entry.expect("an entry").path())
    };
    let parts = ["choice", "fence", "relay_plan", "swaps"].into_iter().map(|part| decide.join(part));
    let files = |path: PathBuf| if path.is_dir() { entries(path).collect() } else { vec![path] };
    for path in parts.flat_map(entries).flat_map(files) {
        assert!(
            !std::fs::read_to_string(&path).expect("a source file").contains("Engine"),
            "{}",
            path.display()
        );
    }
}
