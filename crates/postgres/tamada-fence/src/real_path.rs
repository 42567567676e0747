//! The path under which the kernel knows a directory, also before that directory exists.

use std::fs;
use std::path::{Component, Path, PathBuf};

/// The kernel's limit on symbolic links in one path.
const MAX_LINKS: u32 = 40;

/// Like `realpath -m`: absolute and without symbolic links, `.` or `..`. No component has to exist.
pub fn resolve(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let (mut real, mut links_left) = (PathBuf::new(), MAX_LINKS);
    append(&mut real, &path, &mut links_left);
    real
}

fn append(real: &mut PathBuf, path: &Path, links_left: &mut u32) {
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => drop(real.pop()),
            Component::RootDir | Component::Prefix(_) | Component::Normal(_) => {
                real.push(component);
                if let (Ok(target), 1..) = (fs::read_link(&real), *links_left) {
                    *links_left -= 1;
                    real.pop();
                    append(real, &target, links_left);
                }
            }
        }
    }
}

/// The existing ancestors of `real`, nearest first, each with the rest of the path below it.
pub fn existing_ancestors(real: &Path) -> impl Iterator<Item = (fs::Metadata, &Path)> {
    real.ancestors().skip(1).filter_map(|parent| Some((fs::metadata(parent).ok()?, real.strip_prefix(parent).ok()?)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_path_resolves_the_same_before_and_after_the_directory_is_created() {
        let base = std::env::temp_dir().canonicalize().unwrap().join(format!("tamada-real-{}", std::process::id()));
        fs::create_dir_all(base.join("disk/sub")).unwrap();
        symlink("disk", base.join("link")).unwrap();
        symlink(base.join("disk/sub"), base.join("deep")).unwrap();
        symlink("link/15/main", base.join("dangling")).unwrap();
        symlink("loop", base.join("loop")).unwrap();
        let real = base.join("disk/15/main");
        for _ in ["missing", "created"] {
            for path in ["link/15/main", "link/15/main/", "./disk//15/main/.", "deep/../15/main", "dangling"] {
                assert_eq!(resolve(&base.join(path)).as_os_str(), real.as_os_str(), "{path}");
            }
            fs::create_dir_all(&real).unwrap();
        }
        assert_eq!(resolve(&base.join("loop")), base.join("loop"));
        assert_eq!(resolve(Path::new("no/such")), std::env::current_dir().unwrap().join("no/such"));
        fs::remove_dir_all(&base).unwrap();
    }
}
