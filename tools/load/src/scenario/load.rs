//! The job of the generators in a scenario. Its producers and consumers are dealt out to the threads in turn.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use corelog_analysis::scenario::{Scenario, Style};
use corelog_client::admin::AdminClient;
use corelog_tools::Error;
use corelog_tuning::workload::{ReadRecorder, Reader};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::consumer::Member;
use super::producer::Publisher;
use super::records::RecordFormat;
use crate::generators::workers::{Load, Worker};

/// A scenario and its topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScenarioLoad {
    pub topic: String,
    pub scenario: Scenario,
    /// For the HTTP clients of [`Style::Varied`], which agents do not run.
    #[serde(skip)]
    pub admin: Option<AdminClient>,
}

impl ScenarioLoad {
    /// The brokers' name for the group with this index.
    pub fn group_name(&self, group: usize) -> String {
        self.scenario.groups[group].name_for(&self.topic)
    }

    /// Whether the clients have a style for tests.
    pub fn is_test(&self) -> bool {
        self.scenario.load.style != Style::Application
    }
}

/// What the clients on one thread share.
pub struct Context {
    pub load: ScenarioLoad,
    pub worker: Arc<Worker>,
    pub format: RecordFormat,
    /// By group.
    pub reads: Vec<RefCell<ReadRecorder>>,
}

impl Context {
    /// The indexes below `count` that belong to this thread.
    fn own(&self, count: u32) -> impl Iterator<Item = u32> + use<> {
        (self.worker.index..count).step_by(self.worker.share.total_threads as usize)
    }

    /// Whether a producer runs on this host, and therefore shares its clock.
    pub fn is_local(&self, producer: u32) -> bool {
        let share = &self.worker.share;
        share.threads.contains(&(producer % share.total_threads))
    }
}

impl Load for ScenarioLoad {
    const NAME: &'static str = "scenario";

    fn validate(&self) -> Result<f64, String> {
        self.scenario.validate().map(|()| self.scenario.seconds())
    }

    async fn run(&self, worker: &Arc<Worker>) -> Result<(), Error> {
        let groups = &self.scenario.groups;
        let recorder = |group| ReadRecorder::new(Reader::Group(group), self.is_test());
        let context = Rc::new(Context {
            load: self.clone(),
            worker: Arc::clone(worker),
            format: RecordFormat::new(&self.scenario),
            reads: (0..groups.len()).map(recorder).map(RefCell::new).collect(),
        });
        let mut clients = JoinSet::new();
        for index in context.own(self.scenario.load.producers) {
            let publisher = Box::pin(Publisher::connect(Rc::clone(&context), index)).await?;
            clients.spawn_local(publisher.run());
        }
        let mut members = Vec::new();
        for (group, spec) in groups.iter().enumerate() {
            for _ in context.own(spec.consumers) {
                members.push(Box::pin(Member::connect(Rc::clone(&context), group)).await?);
            }
        }
        // The members start together, which spares their group rebalances.
        worker.ready().await;
        for member in members {
            clients.spawn_local(Box::pin(member.run()));
        }
        while let Some(joined) = clients.join_next().await {
            joined.map_err(|error| Error::new(error.to_string()))??;
        }
        for recorder in &context.reads {
            recorder.borrow_mut().flush(&mut worker.sample().ledger);
        }
        Ok(())
    }
}
