//! `slotmesh-e2e bench` measures SlotMesh on this machine.
//!
//! Each `make bench-NAME` is a table of parts. A part starts its own test cluster, so it does not
//! depend on what another part left behind. To add a part, write a function that adds rows to a
//! report, and list it in the `TABLE` of its family.

mod apps;
mod balance;
mod basics;
mod busy_threads;
mod cost;
mod figures;
mod fixture;
mod go;
mod mesh;
mod nodes;
mod operator;
mod outage;
mod ownership;
mod packet_loss;
mod resources;
pub(crate) mod router;
mod scale;
mod simulated;
mod table;
pub(crate) mod valkey;

use anyhow::Result;
use clap::error::ErrorKind;
use clap::{ArgMatches, Command, FromArgMatches, Subcommand};

pub use busy_threads::BusyThreads;
use table::{Options, Table};

const TABLES: [Table; 10] = [
    basics::TABLE,
    apps::TABLE,
    router::TABLE,
    balance::TABLE,
    valkey::TABLE,
    ownership::TABLE,
    operator::TABLE,
    scale::TABLE,
    mesh::TABLE,
    nodes::TABLE,
];

/// A table, and the parts of it that the command line selects.
#[derive(Debug)]
pub struct Bench {
    table: Table,
    options: Options,
}

/// Measures the selected parts; returns whether they met all their aims.
///
/// # Errors
/// When the table's file cannot be read or written, or a part did not finish.
pub async fn run(bench: &Bench) -> Result<bool> {
    bench.table.run(&bench.options).await
}

impl Subcommand for Bench {
    fn augment_subcommands(command: Command) -> Command {
        command.subcommands(TABLES.iter().map(Table::command))
    }

    fn augment_subcommands_for_update(command: Command) -> Command {
        Self::augment_subcommands(command)
    }

    fn has_subcommand(name: &str) -> bool {
        TABLES.iter().any(|table| table.name == name)
    }
}

impl FromArgMatches for Bench {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let named = |table: Table| Some((table, matches.subcommand_matches(table.name)?));
        let found = TABLES.into_iter().find_map(named);
        let (table, matches) = found.ok_or(clap::Error::new(ErrorKind::MissingSubcommand))?;
        let options = Options::from_arg_matches(matches)?;
        Ok(Self { table, options })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(line: &str) -> Result<Vec<&'static str>, clap::Error> {
        let command = Bench::augment_subcommands(Command::new("bench"));
        let bench = Bench::from_arg_matches(&command.try_get_matches_from(line.split(' '))?)?;
        let selected = bench.table.selected(&bench.options);
        Ok(selected.map(|part| part.name).collect())
    }

    #[test]
    fn long_parts_run_only_on_request() {
        assert!(!parts("bench main").unwrap().contains(&"no-loss"));
        assert!(parts("bench main --all").unwrap().contains(&"no-loss"));
        assert_eq!(parts("bench main --only no-loss").unwrap(), ["no-loss"]);
    }

    #[test]
    fn parts_run_in_the_order_of_their_table() {
        let line = "bench main --only cost --only agents --rounds 4";
        assert_eq!(parts(line).unwrap(), ["agents", "cost"]);
        assert!(parts("bench main --only nothing").is_err());
    }

    #[test]
    fn every_command_in_the_manual_is_valid() {
        let page = include_str!("../../docs/benchmarks.md").replace("--only PART", "--all");
        let commands = page
            .split('`')
            .filter_map(|code| code.strip_prefix("make bench-"));
        for command in commands {
            let command = command.replace("ARGS=", "").replace('"', "");
            // `BASE` is a variable of make, not an argument.
            let words = command.split(' ').filter(|word| !word.starts_with("BASE="));
            let line = format!("bench {}", Vec::from_iter(words).join(" "));
            assert!(!parts(&line).expect(&line).is_empty());
        }
    }
}
