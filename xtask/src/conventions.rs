//! Conventions that every file of the repository must follow.

mod dockerfile;
mod links;
mod shell;
mod spelling;
mod versions;

use std::path::{Path, PathBuf};

/// Folders that exist on one machine only. Each name is written in two parts, because the test
/// reads this file too.
const OF_A_MACHINE: [&str; 3] = [
    concat!("/ro", "ot/"),
    concat!("/wo", "rk/"),
    concat!("/ho", "me/"),
];

/// Hidden files that are committed; all others belong to Git, editors and shells.
const HIDDEN: [&str; 6] = [
    ".ci",
    ".dockerignore",
    ".editorconfig",
    ".github",
    ".gitattributes",
    ".gitignore",
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("..")
        .canonicalize()
        .unwrap()
}

/// All files of the repository, except those that tools have made.
fn files() -> Vec<PathBuf> {
    let root = root();
    let mut found = Vec::new();
    let mut left = vec![root.clone()];
    while let Some(folder) = left.pop() {
        for entry in std::fs::read_dir(&folder).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            let hidden = name.starts_with('.') && !HIDDEN.contains(&name.as_str());
            // Cargo marks the folders that it builds into.
            let built = path == root.join("target") || path.join("CACHEDIR.TAG").exists();
            if hidden || built || name == "node_modules" || name == "__pycache__" {
                continue;
            }
            if path.is_dir() {
                left.push(path);
            } else {
                found.push(path);
            }
        }
    }
    found
}

#[test]
fn no_file_names_a_folder_of_one_machine() {
    let files = files();
    for path in &files {
        let text = String::from_utf8_lossy(&std::fs::read(path).unwrap()).into_owned();
        for folder in OF_A_MACHINE {
            // `network/` and the like end in the same letters, but without a slash before them.
            let line = text.lines().position(|line| line.contains(folder));
            assert_eq!(line, None, "{} names {folder}", path.display());
        }
    }
    for needed in ["README.md", ".ci/run", "crds", "xtask/src/conventions.rs"] {
        let found = files
            .iter()
            .any(|path| path.to_string_lossy().contains(needed));
        assert!(found, "{needed} was not looked at");
    }
}

/// These folders are packaged without the rest of the repository.
#[test]
fn each_package_has_the_license() {
    let license = |folder: &str| std::fs::read(root().join(folder).join("LICENSE")).ok();
    for folder in [
        "charts/slotmesh",
        "clients/go",
        "clients/node",
        "clients/python",
        "clients/rust",
    ] {
        assert!(
            license(folder) == license("."),
            "copy LICENSE into {folder}"
        );
    }
}

/// rustfmt wraps code at 100 columns, but leaves comments as they are.
#[test]
fn comments_are_no_wider_than_code() {
    let mut too_wide = Vec::new();
    for path in files() {
        if path.extension() != Some("rs".as_ref()) {
            continue;
        }
        for (number, line) in (1..).zip(std::fs::read_to_string(&path).unwrap().lines()) {
            let words = Vec::from_iter(line.split_whitespace());
            // A comment of a single word, such as a URL, cannot be wrapped. Nor can a table's row.
            let is_comment = words
                .iter()
                .rev()
                .skip(2)
                .any(|word| word.starts_with("//"));
            let is_table_row = line.starts_with("//! |");
            if is_comment && !is_table_row && line.chars().count() > 100 {
                too_wide.push(format!("{}:{number}", path.display()));
            }
        }
    }
    assert!(too_wide.is_empty(), "wider than 100 columns: {too_wide:#?}");
}
