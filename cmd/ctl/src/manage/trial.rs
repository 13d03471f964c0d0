//! `bifroctl users try`.

use super::{Done, Shell};
use crate::error::CtlError;
use crate::passwd::{ask, read_password};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bifro_access::auth::LoadError;
use bifro_api_types::request::Body;
use bifro_api_types::users::{LoginStep, LoginVerdict, ProviderVerdict, TrialLogin, route};
use bifro_events::logging::printable;
use bifro_transport::stage::tls::PemFile;
use clap::Args;
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub(crate) struct TrialArgs {
    /// The user name, exactly as the client sends it. The command then asks for the password.
    username: Option<String>,
    /// Read the password or token from the first line of standard input. An empty line means no password.
    #[arg(long)]
    password_stdin: bool,
    /// The port or the address of the listener. It is required if the node has several.
    #[arg(long)]
    listener: Option<String>,
    /// The client id. Default: an id such as the broker assigns.
    #[arg(long)]
    client: Option<String>,
    /// The IP address of the client. Default: an unknown address on another machine.
    #[arg(long)]
    address: Option<String>,
    /// The host name that the client asks for in TLS (SNI).
    #[arg(long)]
    server_name: Option<String>,
    /// The client's certificate, in PEM. It counts as verified.
    #[arg(long, value_name = "FILE")]
    certificate: Option<PathBuf>,
    /// The Common Name of a certificate that a proxy has verified.
    #[arg(long, conflicts_with = "certificate")]
    common_name: Option<String>,
}

impl TrialArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        let password = match (self.password_stdin, &self.username) {
            (true, _) => read_password(shell.console.input)?,
            (false, Some(_)) => ask(shell.console, "Password: ")?,
            (false, None) => String::new(),
        };
        let login = TrialLogin {
            listener: self.listener.clone(),
            username: self.username.clone(),
            password: Some(password).filter(|password| !password.is_empty()),
            client_id: self.client.clone(),
            address: self.address.clone(),
            server_name: self.server_name.clone(),
            certificate: self.certificate.as_deref().map(leaf_of).transpose()?.flatten(),
            common_name: self.common_name.clone(),
        };
        let verdict = shell.call(route::TryLogin, Body(login))?;
        shell.report(&verdict, &describe(&verdict))?;
        let refused =
            |why| CtlError::Problem { status: 403, detail: printable(&format!("the login is refused: {why}")) };
        verdict.refusal.map(refused).map_or(Ok(()), Err)
    }
}

fn leaf_of(path: &Path) -> Result<Option<String>, LoadError> {
    Ok(PemFile::read(path)?.certificates()?.first().map(|der| STANDARD.encode(der)))
}

fn describe(LoginVerdict { steps, tenant, user, permissions, .. }: &LoginVerdict) -> String {
    let step = |LoginStep { provider, verdict, detail }: &LoginStep| {
        let verdict = match verdict {
            ProviderVerdict::Accepted => "accepted",
            ProviderVerdict::Refused => "refused",
            ProviderVerdict::Passed => "passed on",
        };
        if detail.is_empty() { format!("{provider}: {verdict}") } else { format!("{provider}: {verdict}: {detail}") }
    };
    let identity = user.iter().zip(tenant).map(|(user, tenant)| format!("user {user:?} of the tenant {tenant:?}"));
    let lines = steps.iter().map(step).chain(identity).chain(permissions.iter().map(|rule| format!("  {rule}")));
    lines.map(|line| printable(&line) + "\n").collect()
}
