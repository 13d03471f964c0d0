//! The program `bifro-uring` that was installed with this one. Only it has the code that loads all the files that a
//! configuration names.

use bifro_config::{Environment, Source};
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::Command;

const NAME: &str = "bifro-uring";
const RELEASE: &str = env!("CARGO_PKG_VERSION");

pub(crate) struct Broker(PathBuf);

impl Broker {
    /// Looks in the directory of this program. The error names the cause and the remedy.
    pub(crate) fn find() -> Result<Self, String> {
        let own = std::env::current_exe().map_err(|error| format!("cannot find {NAME} ({error}): mount /proc"))?;
        let path = own.with_file_name(NAME);
        let problem = match Command::new(&path).arg("--version").output() {
            Ok(output) if String::from_utf8_lossy(&output.stdout).split_whitespace().nth(1) == Some(RELEASE) => {
                return Ok(Self(path));
            }
            Ok(_) => "is of another release".to_owned(),
            Err(error) => format!("cannot be run ({error})"),
        };
        Err(format!("{} {problem}: put {NAME} {RELEASE} beside bifroctl", path.display()))
    }

    /// Runs `--check-config` with only the variables of `environment`, and passes its warnings on.
    pub(crate) fn check(&self, source: &Source, environment: &Environment) -> Result<(), String> {
        let mut command = Command::new(&self.0);
        for (name, _) in Environment::of_process().variables() {
            command.env_remove(name);
        }
        command.envs(environment.variables()).arg("--check-config");
        if let Source::File(file) = source {
            command.arg("--config").arg(file);
        }
        let output = command.output().map_err(|error| format!("{}: {error}", self.0.display()))?;
        let text = String::from_utf8_lossy(&output.stderr);
        let (warnings, error) = split_error(&text);
        // A warning that cannot be shown does not change the result.
        let _ = io::stderr().write_all(warnings.as_bytes());
        if output.status.success() {
            return Ok(());
        }
        Err(error.map_or_else(|| format!("{NAME} --check-config has failed: {}", output.status), str::to_owned))
    }
}

/// The broker's error follows its warnings, and begins a line with its name.
fn split_error(text: &str) -> (&str, Option<&str>) {
    let prefix = format!("{NAME}: ");
    let mut starts = text.match_indices(&prefix).map(|(at, _)| at);
    match starts.find(|&at| at == 0 || text[..at].ends_with('\n')) {
        Some(at) => (&text[..at], Some(text[at + prefix.len()..].trim_end())),
        None => (text, None),
    }
}

#[cfg(test)]
mod tests {
    use super::split_error;

    #[test]
    fn the_error_is_told_from_a_warning_that_names_the_program() {
        let warning = " WARN /etc/bifro-uring: is empty\n";
        assert_eq!(split_error(warning), (warning, None));
        assert_eq!(split_error(&format!("{warning}bifro-uring: one\ntwo\n")), (warning, Some("one\ntwo")));
        assert_eq!(split_error("bifro-uring: one\n"), ("", Some("one")));
    }
}
