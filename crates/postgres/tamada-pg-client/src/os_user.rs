//! The names of the operating system's users.

/// libpq's default user: the name of the operating system user that runs the agent.
pub fn os_user_name() -> String {
    let name = user_name(rustix::process::geteuid().as_raw());
    name.or_else(|| std::env::var("USER").ok()).unwrap_or_else(|| "postgres".to_owned())
}

pub(crate) fn user_name(uid: u32) -> Option<String> {
    let uid = uid.to_string();
    std::fs::read_to_string("/etc/passwd").ok()?.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)? == uid).then(|| name.to_owned())
    })
}
