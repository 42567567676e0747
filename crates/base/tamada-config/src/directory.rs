//! Directory settings as absolute paths, so that the agent, its guard and PostgreSQL all mean the same directory.

use std::path::{Component, Path, PathBuf};

use tamada_model::Document;

use crate::path::file;

pub fn directory(document: &Document, key: &str) -> Option<PathBuf> {
    file(document, key).map(|path| absolute(&path))
}

/// Relative to the working directory, and without `.`, `..` or a trailing slash. Symbolic links are kept, except before
/// `..`: there the kernel follows the link while PostgreSQL only shortens the text, and the two would disagree.
pub fn absolute(path: &Path) -> PathBuf {
    let mut result = PathBuf::new();
    for component in std::path::absolute(path).as_deref().unwrap_or(path).components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => {
                result = result.canonicalize().unwrap_or(result);
                result.pop();
            }
            Component::Prefix(_) | Component::RootDir | Component::Normal(_) => result.push(component),
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_has_one_spelling() {
        for path in ["/no/data", "/no/data/", "/no//./data/.", "/no/such/../data"] {
            assert_eq!(absolute(Path::new(path)).as_os_str(), "/no/data", "{path}");
        }
        assert_eq!(absolute(Path::new("data/pg0")), std::env::current_dir().unwrap().join("data/pg0"));
    }
}
