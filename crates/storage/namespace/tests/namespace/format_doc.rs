//! Checks the test references in FORMAT.md.

#[test]
fn tests_cited_in_format_exist() {
    let read = |file: &str| std::fs::read_to_string(file).unwrap_or_default();
    let text = read("FORMAT.md");
    let quoted = text.split('`').skip(1).step_by(2);
    // Skip type paths such as `View::check`.
    let tests = quoted.filter_map(|name| name.rsplit_once("::")).filter(|(module, _)| *module == module.to_lowercase());
    let tests: Vec<_> = tests.collect();
    assert!(tests.len() > 50, "{tests:?}");
    for (module, test) in tests {
        let path = module.replace("::", "/");
        let files = [
            format!("tests/namespace/{path}.rs"),
            format!("tests/namespace/{path}/mod.rs"),
            format!("src/{path}/mod.rs"),
            format!("src/{path}.rs"),
        ];
        assert!(files.iter().any(|file| read(file).contains(&format!("fn {test}()"))), "{module}::{test}");
    }
}
