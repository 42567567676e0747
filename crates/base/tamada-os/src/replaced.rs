//! Finds the programs and libraries that a package update has replaced under a running process.

use std::collections::BTreeSet;

/// Their file names. Another user's process shows none.
pub fn files(pid: u32) -> BTreeSet<String> {
    in_maps(&std::fs::read_to_string(format!("/proc/{pid}/maps")).unwrap_or_default())
}

/// Shared memory is shown as deleted too, and is not executable. Code that is compiled at run time has no directory.
fn in_maps(maps: &str) -> BTreeSet<String> {
    let name = |line: &str| {
        let is_code = line.split(' ').nth(1)?.contains('x');
        let (directory, name) = line[line.find('/')?..].strip_suffix(" (deleted)")?.rsplit_once('/')?;
        // dpkg and rpm unpack a file under another name, which the kernel may show.
        let name = name.split(';').next()?.trim_end_matches(".dpkg-new");
        (is_code && !directory.is_empty()).then(|| name.to_owned())
    };
    maps.lines().filter_map(name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_deleted_code_counts() {
        let maps = "1-2 r-xp 0 fe:00 7   /usr/bin/tamada (deleted)\n\
            1-2 r-xp 0 fe:00 8   /usr/lib/libc.so.6\n\
            1-2 r-xp 0 fe:00 9   /usr/lib64/libssl.so.3;6777a1b2 (deleted)\n\
            1-2 r--p 0 fe:00 5   /usr/lib/locale/locale-archive (deleted)\n\
            1-2 rw-s 0 00:01 4   /dev/zero (deleted)\n\
            1-2 r-xs 0 00:01 3   /memfd:jit (deleted)\n\
            1-2 r-xp 0 00:00 0   [vdso]";
        assert_eq!(Vec::from_iter(in_maps(maps)), ["libssl.so.3", "tamada"]);
    }
}
