//! What runs while this operator leads: cells and one reconcile loop. The views exist before that.
//! An operator that stands by keeps them up to date, so that it need not begin by reading
//! everything. Dropping the [`Leader`] stops everything at once.

pub mod lease;
pub mod other_release;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kube::Client;
use kube::runtime::reflector::ObjectRef;
use slotmesh_api::GossipCluster;
use tokio::task::JoinHandle;

use crate::cells;
use crate::config::Config;
use crate::controller::Managed;
use crate::controller::context::Context;
use crate::controller::events::Recorder;
use crate::controller::keys::KeyStore;
use crate::controller::keys::sweep::keep_keys;
use crate::controller::queue::Name;
use crate::http::Health;
use crate::join::Registry;
use crate::kubernetes::ApiServer;
use crate::leader::lease::Tenure;
use crate::metrics::Metrics;
use crate::views::Views;

/// Pause between two looks at a cluster while something in its namespace is not listed.
const LISTING_PAUSE: Duration = Duration::from_secs(1);

/// The work of a leader.
#[derive(Debug)]
pub struct Leader {
    api: Arc<ApiServer>,
    task: JoinHandle<()>,
    sweeper: JoinHandle<()>,
    health: Health,
}

impl Leader {
    /// Starts the work. The join port answers agents, with the help of [`Leader::api`].
    #[must_use]
    pub fn start(
        client: Client,
        config: &Config,
        views: Arc<Views>,
        tenure: Tenure,
        joins: Registry,
        metrics: &Metrics,
        health: &Health,
    ) -> Self {
        let nodes = views.nodes.clone();
        let api = Arc::new(ApiServer::new(client.clone(), tenure.clone(), nodes));
        let recorder = Recorder::new(client.clone(), tenure.clone(), config.pod_name.clone());
        let context = Context {
            recorder,
            keys: KeyStore::new(client.clone(), &config.namespace, tenure.clone()),
            client,
            tenure,
            agent_image: config.agent_image.clone(),
            join_address: config.join_address(),
            api: api.clone(),
            shared: cells::Shared {
                local: config.pod_ip,
                join_address: config.join_address(),
                joins,
                metrics: metrics.clone(),
            },
            queue: views.queue.clone(),
            views,
            health: health.clone(),
        };
        let keys = context.keys.clone();
        let (client, queue) = (context.client.clone(), context.queue.clone());
        let sweeper = keep_keys(client, keys, config.key_sweep_interval, queue);
        Self {
            api,
            health: health.clone(),
            sweeper: tokio::spawn(sweeper),
            task: tokio::spawn(work(context)),
        }
    }

    /// The API that the join port uses.
    #[must_use]
    pub fn api(&self) -> Arc<ApiServer> {
        self.api.clone()
    }

    /// Returns if the work ends by itself; it never should.
    pub async fn ended(&mut self) {
        if let Err(error) = (&mut self.task).await {
            tracing::error!(%error, "the reconcile loop ended");
        }
    }
}

impl Drop for Leader {
    fn drop(&mut self) {
        self.task.abort();
        self.sweeper.abort();
        self.health.rest();
    }
}

async fn work(context: Context) {
    context.views.ready().await;
    context.views.queue_all();
    let mut managed: BTreeMap<Name, Managed> = BTreeMap::new();
    loop {
        context.health.rest();
        let name = context.queue.next().await;
        context.health.step();
        if context.tenure.check().is_err() {
            return;
        }
        if !context.views.know(&name.0) {
            look_later(&context, name);
            continue;
        }
        let entry = managed.entry(name.clone()).or_default();
        if entry.reconcile(&context, &name).await.is_gone() {
            managed.remove(&name);
        }
    }
}

/// Looks at the cluster again later: something in its namespace is not listed yet, or the operator
/// may not read it.
fn look_later(context: &Context, name: Name) {
    let reference = ObjectRef::<GossipCluster>::new(&name.1).within(&name.0);
    if context.views.clusters.get(&reference).is_none() {
        return;
    }
    let queue = context.queue.clone();
    tokio::spawn(async move {
        tokio::time::sleep(LISTING_PAUSE).await;
        queue.push(name);
    });
}
