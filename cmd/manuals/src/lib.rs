//! The hidden flag `--write-manuals DIR`, with which packages get each program's man pages and shell completions.

use clap::{Command, Parser};
use clap_complete::{Generator, Shell};
use std::io::{self, Write};
use std::path::Path;
use std::{env, fs, process};

/// Parses the command line as [`Parser::parse`] does. If it is exactly `--write-manuals DIR`, writes `DIR/man1/*.1` and
/// `DIR/completions/{NAME.bash,_NAME,NAME.fish}` instead, and exits. `--version` prints `version`.
pub fn parse<P: Parser>(version: &'static str) -> P {
    let command = P::command().version(version);
    // The flag is not declared to clap, whose completions offer hidden flags too.
    let arguments: Vec<_> = env::args_os().skip(1).collect();
    let dir = match arguments.as_slice() {
        [flag, dir] if flag == "--write-manuals" => Path::new(dir),
        _ => return P::from_arg_matches(&command.get_matches()).unwrap_or_else(|error| error.exit()),
    };
    if let Err(error) = write(command, dir) {
        let _ = writeln!(io::stderr(), "{}: cannot write the manuals: {error}", dir.display());
        process::exit(1);
    }
    process::exit(0)
}

fn write(mut command: Command, dir: &Path) -> io::Result<()> {
    let (pages, completions) = (dir.join("man1"), dir.join("completions"));
    fs::create_dir_all(&pages)?;
    fs::create_dir_all(&completions)?;
    clap_mangen::generate_to(command.clone(), pages)?;
    let name = command.get_name().to_owned();
    for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut command, &name, &mut script);
        if shell == Shell::Bash {
            // clap_complete spells a name with a hyphen in two ways, and then completes nothing after a subcommand.
            let (wrong, right) = (name.replace('-', "__subcmd__"), name.replace('-', "__"));
            script = String::from_utf8_lossy(&script).replace(&wrong, &right).into_bytes();
        }
        fs::write(completions.join(shell.file_name(&name)), script)?;
    }
    Ok(())
}
