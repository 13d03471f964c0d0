//! Reporting and minimising a violation, for all kinds of simulation.

use std::any::Any;
use std::fmt;

/// The options of a simulation.
pub trait RunOptions: Clone {
    /// Nodes of the cluster.
    fn nodes(&self) -> usize;

    /// The command line that runs these options with `seed`.
    fn command(&self, seed: u64) -> String;
}

/// A violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure<O> {
    /// The run's seed.
    pub seed: u64,
    /// The smallest options known to reproduce the violation.
    pub options: O,
    /// When, in virtual time.
    pub at: String,
    /// The message of the failed check.
    pub violation: String,
}

impl<O: RunOptions> Failure<O> {
    /// The command line that reproduces the violation.
    pub fn command(&self) -> String {
        self.options.command(self.seed)
    }

    /// Disables each of `kinds` that is not needed to reproduce a failure.
    pub(crate) fn without<K, P>(
        &self,
        kinds: impl IntoIterator<Item = K>,
        leave_out: impl Fn(&mut O, K),
        simulate: impl Fn(u64, &O) -> Result<P, Box<Self>>,
    ) -> Self {
        let mut least = self.clone();
        for kind in kinds {
            let mut options = least.options.clone();
            leave_out(&mut options, kind);
            if let Err(failure) = simulate(least.seed, &options) {
                least = *failure;
            }
        }
        least
    }
}

impl<O: RunOptions> fmt::Display for Failure<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, options, at, violation } = self;
        write!(f, "seed {seed}, {} nodes, at {at}: {violation}\n  {}", options.nodes(), self.command())
    }
}

/// The message of a panic.
pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic without words").to_owned()
}

/// The `--without` argument for these kinds of fault; empty if there are none.
pub(crate) fn without(names: impl Iterator<Item = &'static str>) -> String {
    let names: Vec<&str> = names.collect();
    if names.is_empty() { String::new() } else { format!(" --without {}", names.join(",")) }
}
