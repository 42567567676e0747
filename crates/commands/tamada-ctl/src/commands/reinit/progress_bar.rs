//! The line on which `reinit --wait` shows how far the copies have come.

use tamada_model::{MemberName, Progress};

const WIDTH: usize = 20;

/// A member whose program reports no percentage gets no bar.
pub fn line(copies: &[(MemberName, Progress)]) -> String {
    let one = |(name, progress): &(MemberName, Progress)| {
        let filled = progress.percent.map(|percent| "#".repeat(usize::from(percent) * WIDTH / 100));
        format!("{name} {}{progress}", filled.map_or(String::new(), |filled| format!("[{filled:.<WIDTH$}] ")))
    };
    copies.iter().map(one).collect::<Vec<_>>().join(" | ")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_member_shows_what_is_known() {
        let elapsed = Duration::from_secs(3725);
        let known = Progress { program: "pgbackrest".into(), bytes: Some(3 << 29), percent: Some(42), elapsed };
        let unknown = Progress { program: "script".into(), bytes: None, percent: None, elapsed };
        assert_eq!(
            line(&[("a".into(), known), ("b".into(), unknown)]),
            "a [########............] pgbackrest: 1.5 GB, 42%, 1:02:05 elapsed | b script: 1:02:05 elapsed"
        );
    }
}
