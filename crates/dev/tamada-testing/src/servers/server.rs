//! What a whole-cluster test needs from a DCS server, whichever DCS it is.

use serde_json::Value;

/// How a member, or a command-line tool, reaches a server.
#[derive(Clone, Debug)]
pub struct ClientSetup {
    /// The name of the section in the configuration file, such as `consul`.
    pub section: &'static str,
    /// The content of that section. Patroni accepts it too.
    pub settings: Value,
    /// Variables for the process, such as `KUBECONFIG`.
    pub environment: Vec<(String, String)>,
}

/// A running server. Dropping it kills its processes and removes its files.
///
/// Every method blocks until it has taken effect, and panics if it cannot. A [`ClientSetup`] stays valid through all of
/// them, and the files that it names are readable by every user.
pub trait DcsServer: Send + Sync {
    /// Prepares the server for this member (on Kubernetes: creates its pod), and returns the member's settings. It is
    /// called once for each member.
    fn add_member(&mut self, scope: &str, name: &str) -> ClientSetup;

    /// Stops the server with SIGSTOP. Connections stay open, and nothing is answered.
    fn freeze(&mut self);

    fn thaw(&mut self);

    /// Kills the server with SIGKILL.
    fn kill(&mut self);

    /// Kills the server if it runs, and starts it again with its data, on the same ports.
    fn restart(&mut self);

    /// Like [`Self::restart`], but all of the clusters' keys are lost. Credentials and pods exist again afterwards.
    fn restart_empty(&mut self);

    /// Makes the server refuse the members' requests for lack of valid credentials or permissions.
    fn refuse_credentials(&mut self);

    /// Undoes [`Self::refuse_credentials`].
    fn accept_credentials(&mut self);
    /// Ends all sessions, and creates no new one until the credentials have been refused and accepted again.
    fn end_sessions(&mut self) {
        panic!("this server cannot end its sessions");
    }
}
