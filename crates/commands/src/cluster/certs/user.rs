//! `ktcw-vm certs user`: creates a kubeconfig with a new key and certificate. The cluster need not run.
//! Does not grant any rights, but shows the command for that.

use ktcw_adapters::ssh::quote;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_model::plan::{Ca, KubeconfigPlan, Plan};
use ktcw_model::secret::Secret;
use ktcw_pki::kubeconfig::{self, Credentials};
use ktcw_pki::{Lifetimes, User};
use std::time::Duration;

/// A new user's kubeconfig, and what to do next.
pub struct NewUser {
    /// Contains the only copy of the user's private key.
    pub kubeconfig: Secret,
    /// A message with the expiry date, and a command that grants read access.
    pub next: String,
}

/// Issues a client certificate for a user in these groups. It is valid for `days`, or else as long as the cluster's own certificates.
///
/// # Errors
/// `Kind::Usage` if the name or a group is not accepted, `Kind::Failed` if the CA is missing or cannot sign. See also the
/// [common errors](crate#errors).
pub fn create(env: &Env, name: &str, groups: &[String], days: Option<u16>) -> Result<NewUser, OpError> {
    let user = User::new(name, groups).map_err(OpError::usage)?;
    let Session { plan, keyring, .. } = Session::open(env)?;
    let lifetime = days.map_or(Lifetimes::default().leaf, |days| Duration::from_secs(u64::from(days) * 24 * 60 * 60));
    let (identity, not_after) = keyring.issue_user(&user, jiff::Timestamp::now(), lifetime)?;
    let admin = plan.kubeconfigs.iter().find(|kubeconfig| kubeconfig.id == "admin");
    let Some((ca, admin)) = keyring.ca_pem(Ca::Kubernetes).zip(admin) else {
        return Err(OpError::failed("the cluster has no CA certificate or no API address")
            .hint("ktcw-vm up creates missing keys and certificates"));
    };
    let own = KubeconfigPlan { user: name.to_owned(), ..admin.clone() };
    let credentials = Credentials { ca, cert: &identity.cert, key: &identity.key };
    let kubeconfig = kubeconfig::render(&own, credentials).map_err(OpError::failed)?;
    Ok(NewUser { kubeconfig, next: next_step(&plan, name, not_after) })
}

/// Explains how to give the new user rights.
fn next_step(plan: &Plan, user: &str, not_after: jiff::Timestamp) -> String {
    let cluster = &plan.cluster;
    let binding = quote(&format!("{user}-view"));
    let user_flag = quote(&format!("--user={user}"));
    let command = format!("ktcw-vm kubectl -c {cluster} create clusterrolebinding {binding} --clusterrole=view {user_flag}");
    let until = not_after.strftime("%Y-%m-%d");
    format!("{user} can log in until {until}, but has no rights yet\nhint: this allows reading in all namespaces: {command}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::{Accel, samples};

    #[test]
    fn the_suggested_command_is_quoted_for_the_shell() {
        let plan = samples::plan("lab", 1, 0, Accel::Tcg);
        let at = jiff::Timestamp::from_second(1_795_000_000).expect("a time");
        let text = next_step(&plan, "jane", at);
        insta::assert_snapshot!(text);
        let command = "ktcw-vm kubectl -c lab create clusterrolebinding jane-view --clusterrole=view --user=jane";
        assert!(text.contains(command), "{text}");
        let text = next_step(&plan, "jane doe", at);
        assert!(text.contains("clusterrolebinding 'jane doe-view' --clusterrole=view '--user=jane doe'"), "{text}");
    }
}
