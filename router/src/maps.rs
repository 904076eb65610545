//! The lines of an agent's watch, and the newest map of each cell that they leave behind.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use slotmesh_map::slot::SlotSet;

/// Far more than 5,000 nodes in the smallest cells make.
const CELLS_MAX: usize = 4096;

/// What the router needs of `/v1/map`.
#[derive(Debug, Deserialize)]
pub struct Map {
    cluster: String,
    cell: String,
    pub era: u32,
    pub epoch: u64,
    stale: bool,
    pub members: Vec<Member>,
    pub owners: Vec<Owner>,
    #[serde(default)]
    pub tokens: Vec<Token>,
    #[serde(default)]
    pub moves: Vec<Move>,
    #[serde(default)]
    directory: Vec<Cell>,
}

#[derive(Debug, Deserialize)]
pub struct Member {
    pub node: String,
    pub address: SocketAddr,
    pub failed: bool,
}

#[derive(Debug, Deserialize)]
pub struct Owner {
    pub name: String,
    pub uid: String,
    #[serde(default)]
    pub node: String,
    pub address: SocketAddr,
    #[serde(deserialize_with = "slots")]
    pub slots: SlotSet,
    #[serde(default)]
    pub unhealthy: bool,
}

#[derive(Debug, Deserialize)]
pub struct Token {
    #[serde(deserialize_with = "slots")]
    pub slots: SlotSet,
    pub token: u64,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Move {
    #[serde(deserialize_with = "slots")]
    pub slots: SlotSet,
    pub reason: String,
    pub previous_owner: Option<PreviousOwner>,
}

#[derive(Debug, Deserialize)]
pub struct PreviousOwner {
    pub address: SocketAddr,
}

/// An entry of the directory, or the object of a `BOOKMARK` or `DELETED`.
#[derive(Debug, Deserialize)]
struct Cell {
    cell: String,
    #[serde(default)]
    stale: bool,
}

#[derive(Deserialize)]
struct Line<'a> {
    r#type: &'a str,
    #[serde(borrow)]
    object: &'a RawValue,
}

fn slots<'de, D: Deserializer<'de>>(from: D) -> Result<SlotSet, D::Error> {
    String::deserialize(from)?
        .parse()
        .map_err(serde::de::Error::custom)
}

#[derive(Debug, thiserror::Error)]
pub enum LineError {
    #[error("this is no watch of a map: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error("the agent ended the watch: {0}")]
    Ended(String),
    #[error("this address belongs to an agent of another cluster now")]
    OtherCluster,
    #[error("the agent names more than {CELLS_MAX} cells")]
    TooManyCells,
}

/// What a line meant.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct News {
    pub changed: bool,
    /// The agent is sure of what it said.
    pub confirmed: bool,
}

#[derive(Debug, Default)]
pub struct Maps {
    by_cell: BTreeMap<String, Map>,
    /// Cells of which the present watch has sent a map.
    sent: BTreeSet<String>,
    /// The present watch goes through the cluster's Service, not to an address that another pod may
    /// have by now.
    is_by_service: bool,
}

impl Maps {
    pub fn iter(&self) -> impl Iterator<Item = &Map> {
        self.by_cell.values()
    }

    pub fn healthy_members(&self) -> impl Iterator<Item = &Member> {
        self.iter()
            .flat_map(|map| &map.members)
            .filter(|member| !member.failed)
    }

    pub fn begin_watch(&mut self, is_by_service: bool) {
        self.sent.clear();
        self.is_by_service = is_by_service;
    }

    /// Whether the present watch has sent every cell that its maps name.
    pub fn is_complete(&self) -> bool {
        let sent = self.iter().filter(|map| self.sent.contains(&map.cell));
        let mut named = sent.flat_map(|map| &map.directory);
        !self.sent.is_empty() && named.all(|other| self.sent.contains(&other.cell))
    }

    pub fn read(&mut self, line: &[u8]) -> Result<News, LineError> {
        let line: Line<'_> = serde_json::from_slice(line)?;
        let object = line.object.get();
        let mut news = News::default();
        match line.r#type {
            "MODIFIED" => {
                let map: Map = serde_json::from_str(object)?;
                news = News {
                    changed: true,
                    confirmed: !map.stale,
                };
                self.insert(map)?;
            }
            "DELETED" => {
                let gone: Cell = serde_json::from_str(object)?;
                self.sent.remove(&gone.cell);
                news.changed = self.by_cell.remove(&gone.cell).is_some();
            }
            "BOOKMARK" => news.confirmed = !serde_json::from_str::<Cell>(object)?.stale,
            "ERROR" => return Err(LineError::Ended(object.chars().take(300).collect())),
            // A later release may send more.
            _ => {}
        }
        Ok(news)
    }

    fn insert(&mut self, map: Map) -> Result<(), LineError> {
        if self.iter().any(|known| known.cluster != map.cluster) {
            if !self.is_by_service {
                return Err(LineError::OtherCluster);
            }
            self.by_cell.clear();
            self.sent.clear();
        }
        let known = self.by_cell.get(&map.cell);
        if known.is_none() && self.by_cell.len() >= CELLS_MAX {
            return Err(LineError::TooManyCells);
        }
        // Provisional owners come and go within one version. An agent that is cut off may not know
        // of them, so its first word replaces nothing.
        let is_first = self.sent.insert(map.cell.clone());
        let is_outdated = |known: &Map| match map.stale && is_first {
            true => map.version() <= known.version(),
            false => map.version() < known.version(),
        };
        if !known.is_some_and(is_outdated) {
            self.by_cell.insert(map.cell.clone(), map);
        }
        // A cell that was split or merged between two watches may get no `DELETED`.
        if self.is_complete() {
            let is_sent = |map: &Map| self.sent.contains(&map.cell);
            let newest = self
                .by_cell
                .values()
                .filter(|map| is_sent(map))
                .map(Map::version)
                .max();
            self.by_cell
                .retain(|_, map| is_sent(map) || Some(map.version()) > newest);
        }
        Ok(())
    }
}

impl Map {
    pub fn version(&self) -> (u32, u64) {
        (self.era, self.epoch)
    }
}
