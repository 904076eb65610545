//! The clients of the last release whose cells kept their slots for ever. Applications still have them built in.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use slotmesh_e2e::record::Record;
use slotmesh_e2e::rooms::Pod;
use slotmesh_e2e::skip::{is_not_installed, skip};
use slotmesh_e2e::test_cluster::Agent;
use slotmesh_e2e::wait;
use slotmesh_mesh::slot::slot_of_key;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::task::JoinSet;

use crate::DEADLINE;

const COMMIT: &str = "0e3728e";
const KEYS: usize = 200;
const PAUSE: Duration = Duration::from_millis(100);
/// The language, how its program is built, and how it is run. Each answers a key with its owner and token, or `-`.
const PROGRAMS: [(&str, &str, &str); 3] = [
    (
        "Python",
        "python3 --version",
        "python3 clients/python/tests/follow.py",
    ),
    (
        "Go",
        "go -C clients/go build -buildvcs=false ./internal/follow",
        "clients/go/follow",
    ),
    (
        "Rust",
        "cargo build --locked --target-dir target -p slotmesh-client --example follow",
        "target/debug/examples/follow",
    ),
];

/// The programs that this machine could build.
pub struct Programs {
    folder: PathBuf,
    built: Vec<(&'static str, &'static str)>,
}

/// Clients that are asked all the time; dropping this ends them.
pub struct Clients {
    me: Pod,
    seen: Vec<(String, Arc<Mutex<Seen>>)>,
    tasks: JoinSet<Result<()>>,
}

#[derive(Default)]
struct Seen {
    answers: Vec<String>,
    without_owner: usize,
}

impl Programs {
    /// Takes the sources from the history of the repository.
    pub async fn build() -> Result<Self> {
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("release-{COMMIT}"));
        std::fs::create_dir_all(&folder)?;
        let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let mut built = Vec::new();
        let mut archive = command(&repository, &format!("git archive {COMMIT} -o"));
        if let Err(error) = succeed(archive.arg(folder.join("sources.tar"))).await {
            skip(
                "released clients",
                &format!("this checkout lacks {COMMIT}: {error:#}"),
            )?;
            return Ok(Self { folder, built });
        }
        succeed(&mut command(&folder, "tar xf sources.tar")).await?;
        for (language, build, run) in PROGRAMS {
            match succeed(&mut command(&folder, build)).await {
                Ok(()) => built.push((language, run)),
                Err(error) if is_not_installed(&error) => skip(language, "it is not installed")?,
                Err(error) => return Err(error.context(format!("the released {language} client"))),
            }
        }
        Ok(Self { folder, built })
    }

    /// Starts each program once for each agent, as that pod.
    pub fn start(&self, agents: &[&Agent], me: &Pod) -> Result<Clients> {
        let (mut seen, mut tasks) = (Vec::new(), JoinSet::new());
        for (language, run) in &self.built {
            for agent in agents {
                let mut program = command(&self.folder, run);
                program
                    .env("SLOTMESH_URL", agent.api(""))
                    .env("POD_UID", &me.uid);
                let child = program
                    .stdin(Stdio::piped())
                    .stdout(Stdio::piped())
                    .stderr(Stdio::null())
                    .spawn()?;
                let (name, shared) = (
                    format!("the {language} client on {}", agent.node),
                    Arc::default(),
                );
                seen.push((name.clone(), Arc::clone(&shared)));
                tasks.spawn(async move { ask(child, &shared).await.context(name) });
            }
        }
        Ok(Clients {
            me: me.clone(),
            seen,
            tasks,
        })
    }
}

impl Clients {
    /// Waits until all name the recorded owners and tokens. Returns how many answers since the last call named no owner.
    pub async fn agree_with(&mut self, record: &Record, pods: &[Pod]) -> Result<usize> {
        let mut expected = Vec::new();
        for slot in keys().map(|key| slot_of_key(key.as_bytes())) {
            let owner = pods
                .iter()
                .find(|pod| record.owner_of(slot) == Some(&pod.uid));
            let owner = owner.with_context(|| format!("no ready pod owns {slot:?}"))?;
            let token = record.token_of(slot).filter(|_| owner.uid == self.me.uid);
            expected.push(format!(
                "{} {}",
                owner.address,
                token.map_or("-".into(), |it| it.to_string())
            ));
        }
        let agreed = wait::until(
            "the clients to agree with the record",
            DEADLINE,
            async || {
                for (name, seen) in &self.seen {
                    let answers = &seen.lock().unwrap().answers;
                    let differs = answers.iter().zip(&expected).find(|(a, b)| a != b);
                    ensure!(*answers == expected, "{name}: (said, recorded) {differs:?}");
                }
                Ok(Some(()))
            },
        );
        tokio::select! {
            biased;
            Some(ended) = self.tasks.join_next() => ended??,
            agreed = agreed => agreed?,
        }
        Ok(self
            .seen
            .iter()
            .map(|(_, it)| std::mem::take(&mut it.lock().unwrap().without_owner))
            .sum())
    }
}

/// Asks for all keys again and again, until the program ends or a token falls.
async fn ask(mut child: Child, seen: &Mutex<Seen>) -> Result<()> {
    let mut input = child.stdin.take().context("no stdin")?;
    let mut lines = BufReader::new(child.stdout.take().context("no stdout")?).lines();
    let questions: String = keys().map(|key| key + "\n").collect();
    let mut tokens = [0_u64; KEYS];
    loop {
        input.write_all(questions.as_bytes()).await?;
        let mut answers = Vec::new();
        for last in &mut tokens {
            let answer = lines.next_line().await?.context("it ended")?;
            match answer.split_once(' ').map(|(_, token)| token.parse()) {
                Some(Ok(token)) if token < *last => bail!("a token fell from {last} to {token}"),
                Some(Ok(token)) => *last = token,
                _ => {}
            }
            answers.push(answer);
        }
        seen.lock().unwrap().without_owner +=
            answers.iter().filter(|it| it.starts_with('-')).count();
        seen.lock().unwrap().answers = answers;
        tokio::time::sleep(PAUSE).await;
    }
}

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|number| format!("key-{number}"))
}

fn command(folder: &Path, line: &str) -> Command {
    // `env` finds a program by a path that is relative to the folder.
    let mut command = Command::new("env");
    command
        .args(line.split(' '))
        .current_dir(folder)
        .kill_on_drop(true);
    command
}

async fn succeed(command: &mut Command) -> Result<()> {
    let output = command.output().await?;
    // That is how `env` says that there is no such program.
    if output.status.code() == Some(127) {
        return Err(std::io::Error::from(std::io::ErrorKind::NotFound).into());
    }
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(())
}
