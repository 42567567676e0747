//! The address of `vip.programs`.

use tamada_config::{check, format_errors};

use crate::fixture::{TempDir, with};

#[test]
fn an_address_with_another_use_is_refused() {
    for (address, problem) in [
        ("10.0.0.1", "10.0.0.1 is this member's own address"),
        ("E1.", "e1 is the address of a DCS node"),
        ("10.0.0.9", "10.0.0.9 has `role: replica`"),
    ] {
        let section = format!(
            "vip:\n  addresses: [{{address: 10.0.0.9/32, interface: eth0, role: replica}}]\n  \
             programs: {{address: {address}, claim: a, check: b}}"
        );
        let errors = format_errors(&check(&TempDir::new().load(&with(&section)), None).unwrap_err());
        assert!(errors.contains(&format!("vip.programs.address: {problem}")), "{errors}");
    }
}
