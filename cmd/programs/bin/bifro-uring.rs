//! The broker.

use bifro_config::{Environment, Loaded, Source};
use bifro_events::logging;
use bifro_node::cli::Arguments;
use bifro_node::node::{self, StartError};
use std::error::Error;
use std::io::Write;
use std::process::ExitCode;

fn main() -> ExitCode {
    match run(bifro_manuals::parse(env!("BIFRO_VERSION"))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // If standard error is closed, only the exit code is left.
            let _ = write!(std::io::stderr(), "{}", logging::as_error(&format!("bifro-uring: {error}")));
            error.downcast_ref().map_or(ExitCode::FAILURE, StartError::exit_code)
        }
    }
}

fn run(arguments: Arguments) -> Result<(), Box<dyn Error>> {
    let source = arguments.config.map_or(Source::Defaults, Source::File);
    let mut loaded = Loaded::load_with(source, &Environment::of_process())?;
    if let Some(cores) = arguments.cores {
        loaded = loaded.with_cores(cores)?;
    }
    if arguments.volatile {
        loaded = loaded.volatile();
    }
    if arguments.print_config {
        write!(std::io::stdout(), "{}", loaded.to_annotated_toml())?;
        return Ok(());
    }
    if arguments.check_config {
        node::check(&loaded)?;
        writeln!(std::io::stdout(), "{}: the configuration is good", loaded.source)?;
        return Ok(());
    }
    if arguments.salvage {
        bifro_machine::directory::become_owner(loaded.config.node.data_dir.as_ref())?;
        writeln!(std::io::stdout(), "{}", node::salvage(&loaded)?)?;
        return Ok(());
    }
    if let Some(name) = arguments.as_new_cluster {
        writeln!(std::io::stderr(), "{}", node::set_apart(&loaded, &name)?)?;
    }
    Ok(node::run(loaded)?)
}
