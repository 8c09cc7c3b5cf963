//! Destroys a cluster or its majority, and builds a new one as the runbook describes.

use std::collections::BTreeSet;
use std::error::Error;
use std::time::Duration;

use quicraft_tests::directory::new_directory;
use tokio::time::{Instant, sleep_until};

use super::{Injector, STOP};
use crate::cluster::{Contents, Source};
use crate::simulation::schedule::{Disaster, Remedy};

/// How long the survivors keep running before the operator stops them.
const REACTION: Duration = Duration::from_secs(1);

/// The writes that must survive a disaster.
#[derive(Debug)]
pub(in crate::simulation) enum Promise {
    /// All writes that were acknowledged before this time.
    AcknowledgedBefore(Instant),
    /// All writes that any of these survivors had applied.
    Applied(Vec<Contents>),
}

impl Injector {
    /// Stops all nodes, and erases those that `disaster` destroys. Returns `None`, and changes
    /// nothing, if the disaster needs a backup and there is none.
    pub(in crate::simulation) async fn destroy(&mut self, disaster: Disaster) -> Option<Promise> {
        let Remedy::Recover(other) = disaster.remedy else {
            let began = self.cluster.online_backups().pop()?.began;
            (1..=self.nodes).for_each(|node| self.cluster.erase(node));
            return Some(Promise::AcknowledgedBefore(began));
        };
        let survivors: BTreeSet<_> = other.into_iter().chain([disaster.node]).collect();
        self.heal();
        for lost in (1..=self.nodes).filter(|node| !survivors.contains(node)) {
            self.cluster.erase(lost);
        }
        sleep_until(self.drained + REACTION).await;
        let mut applied = Vec::new();
        for &survivor in &survivors {
            let mut contents = Contents::new();
            let node = self.cluster.running(survivor);
            for (_, hosted) in node.map(|node| node.opened.all()).unwrap_or_default() {
                contents.extend(hosted.content().await.map(|it| (hosted.id(), it)));
            }
            applied.push(contents);
            self.cluster.stop(survivor, STOP).await;
        }
        Some(Promise::Applied(applied))
    }

    /// Builds and starts the new cluster after [`Self::destroy`]. Returns its initial data.
    pub(in crate::simulation) async fn rebuild(
        &mut self,
        disaster: Disaster,
    ) -> Result<Contents, Box<dyn Error + Send + Sync>> {
        let directory = new_directory();
        let (node, path) = (disaster.node, directory.path().join("file"));
        let (source, bytes) = match disaster.remedy {
            Remedy::Restore => {
                let backup = self.cluster.online_backups().pop().ok_or("no backup")?;
                (Source::Backup(&path), backup.bytes)
            }
            Remedy::Recover(None) => (Source::Survivors(None), Vec::new()),
            Remedy::Recover(Some(other)) => {
                let export = self.cluster.export(other).await?;
                self.cluster.erase(other);
                (Source::Survivors(Some(&path)), export)
            }
        };
        std::fs::write(&path, bytes)?;
        let mut rebuilt = self
            .cluster
            .rebuild(node, source, disaster.crash_after)
            .await;
        if rebuilt.is_err() && disaster.crash_after.is_some() {
            self.repairs.count("rebuilds interrupted");
            rebuilt = self.cluster.rebuild(node, source, None).await;
        }
        let contents = rebuilt?;
        match disaster.remedy {
            Remedy::Restore => self.repairs.count("cluster restored"),
            Remedy::Recover(other) => {
                self.repairs.count("cluster recovered");
                self.start(node);
                for lost in (1..=self.nodes).filter(|&it| it != node && Some(it) != other) {
                    let new = self.renumber(lost);
                    self.change_member(new);
                }
            }
        }
        for member in self.members.clone() {
            self.start(member);
        }
        self.network();
        Ok(contents)
    }
}
