//! What all subsystems of a core share: the engine's state, the settings and the way to the support thread.
//!
//! The memory pools, the quotas and the connections to other brokers are built on it, and
//! [`crate::shard::Shard`] is composed of them.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

use corelog_engine::core_state::CoreState;
use corelog_engine::ids::CoreIndex;
use corelog_engine::metadata::{Config, Image};
use corelog_runtime::channel::Sender;

use crate::counters::ShardCounters;
use crate::memo::Generation;
use crate::mesh::ToSupport;
use crate::resolved_settings::ResolvedSettings;
use crate::stop_signal::StopSignal;
use crate::tls::CoreTls;

/// The state that the subsystems of one core share through an `Rc`.
pub(crate) struct CoreContext {
    pub core: CoreIndex,
    pub settings: ResolvedSettings,
    /// Only [`Self::step`] steps it. It is never borrowed across an `.await`.
    pub state: RefCell<CoreState>,
    pub counters: Rc<ShardCounters>,
    pub tls: CoreTls,
    pub support: Sender<ToSupport>,
    /// Triggered when the core stops accepting work.
    pub stopping: Rc<StopSignal>,
    generation: Cell<Generation>,
    metadata_generation: Cell<Generation>,
}

impl fmt::Debug for CoreContext {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "CoreContext({})", self.core)
    }
}

impl CoreContext {
    pub fn new(
        core: CoreIndex,
        state: CoreState,
        support: Sender<ToSupport>,
        settings: ResolvedSettings,
    ) -> Rc<Self> {
        let counters = Rc::new(ShardCounters::default());
        let tls = CoreTls::new(
            Arc::clone(&settings.initial_tls),
            settings.resources.connections,
            Rc::clone(&counters),
        );
        Rc::new(Self {
            core,
            settings,
            state: RefCell::new(state),
            counters,
            tls,
            support,
            stopping: Rc::default(),
            generation: Cell::default(),
            metadata_generation: Cell::default(),
        })
    }

    /// Runs a step of the engine.
    pub fn step(&self, step: impl FnOnce(&mut CoreState)) {
        let facts = |state: &CoreState| (state.metadata_records(), state.has_stale_metadata());
        let mut state = self.state.borrow_mut();
        let before = facts(&state);
        step(&mut state);
        if facts(&state) != before {
            self.start_generation();
            self.metadata_generation.set(self.generation());
        }
    }

    #[inline]
    pub fn generation(&self) -> Generation {
        self.generation.get()
    }

    #[inline]
    pub fn metadata_generation(&self) -> Generation {
        self.metadata_generation.get()
    }

    /// Outdates every [`Memo`](crate::memo::Memo) of the core.
    pub fn start_generation(&self) {
        self.generation.update(Generation::next);
    }

    /// Reads this core's copy of the metadata image.
    pub fn image<T>(&self, read: impl FnOnce(&Image) -> T) -> T {
        read(self.state.borrow().image())
    }

    /// The effective cluster settings.
    pub fn config(&self) -> Config {
        *self.state.borrow().config()
    }

    /// Whether the core has stopped accepting work.
    #[inline]
    pub fn is_stopping(&self) -> bool {
        self.stopping.is_triggered()
    }
}
