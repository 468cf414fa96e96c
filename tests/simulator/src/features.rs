//! The features that a run can combine on one topic, and the pairs of them that runs have reached.

use std::collections::BTreeMap;
use std::fmt;

use clap::ValueEnum;

use super::rng::Rng;

/// A feature of the broker. Each description says when a run has *reached* it on the shared topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Feature {
    /// A message was dead-lettered under this contract.
    #[value(name = "order-none")]
    DeadLetter,
    /// A message was dead-lettered under this contract.
    #[value(name = "order-version")]
    ConvergeByVersion,
    /// A message was dead-lettered under this contract.
    #[value(name = "order-key")]
    PauseKey,
    /// A message was dead-lettered under this contract.
    #[value(name = "order-partition")]
    PausePartition,
    /// A worker received a message.
    ShareGroups,
    /// A member of a consumer group committed an offset.
    ConsumerGroups,
    /// A worker received a message that was delayed by more than a second.
    Delays,
    /// The topic got more partitions.
    Growth,
    /// The offset of a share group was reset.
    Resets,
    /// A worker received a dead letter with a corrected value.
    Corrections,
    /// The deduplication window left out a record.
    Deduplication,
    /// A marker ended a transaction with records.
    Transactions,
    /// Compaction removed a record.
    Compaction,
    /// Retention deleted a record.
    Retention,
    /// DeleteRecords deleted a record.
    DeleteRecords,
    /// A segment was uploaded.
    Tiering,
    /// A message with a large payload was committed.
    Payloads,
    /// The topic belongs to a tenant, and another tenant published to its own topic.
    Tenants,
    /// The topic's contract, cleanup policy or storage settings changed, or the retries of a share group.
    SettingChanges,
}

impl Feature {
    /// The values of `corelog.order`.
    pub const CONTRACTS: [Self; 4] = [
        Self::DeadLetter,
        Self::ConvergeByVersion,
        Self::PauseKey,
        Self::PausePartition,
    ];

    /// The value of `corelog.order` for one of the [`Self::CONTRACTS`].
    pub fn order(self) -> String {
        self.to_string().replace("order-", "")
    }

    fn is_contract(self) -> bool {
        Self::CONTRACTS.contains(&self)
    }

    fn needs_share_groups(self) -> bool {
        matches!(self, Self::Delays | Self::Resets | Self::Corrections)
    }

    /// Whether the broker allows both features on one topic. Runs must reach all such pairs.
    pub fn combines_with(self, other: Self) -> bool {
        let conflicts = [
            [Self::Compaction, Self::Tiering],
            [Self::Deduplication, Self::DeadLetter],
            [Self::Deduplication, Self::Compaction],
            [Self::Deduplication, Self::Transactions],
        ];
        // A topic has one contract.
        self == other
            || !(self.is_contract() && other.is_contract()
                || conflicts.contains(&[self, other])
                || conflicts.contains(&[other, self]))
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

/// A set of features. Displays as a comma-separated list.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Features(u32);

impl Features {
    /// The set of these features.
    pub fn of(features: &[Feature]) -> Self {
        let mut set = Self::default();
        features.iter().for_each(|feature| set.insert(*feature));
        set
    }

    /// Adds a feature.
    pub fn insert(&mut self, feature: Feature) {
        self.0 |= 1 << feature as u32;
    }

    /// Whether the set has this feature.
    pub fn has(self, feature: Feature) -> bool {
        self.0 & (1 << feature as u32) != 0
    }

    /// Whether the set has one of these features.
    pub fn has_any(self, features: &[Feature]) -> bool {
        self.0 & Self::of(features).0 != 0
    }

    /// Whether the set has no feature.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The features in the order of their declaration.
    pub fn iter(self) -> impl Iterator<Item = Feature> + Clone {
        let all = Feature::value_variants().iter().copied();
        all.filter(move |feature| self.has(*feature))
    }
}

impl fmt::Display for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<String> = self.iter().map(|feature| feature.to_string()).collect();
        f.write_str(&names.join(","))
    }
}

impl fmt::Debug for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{self}]")
    }
}

/// The features that are forced on or off. The seed decides the others.
#[derive(Clone, Copy, Debug, Default)]
pub struct Selection {
    /// Every run has these features. Of several contracts it has one.
    pub required: Features,
    /// No run has these features, unless a required one needs them.
    pub excluded: Features,
}

impl Selection {
    /// Forces these features on.
    pub fn with(required: &[Feature]) -> Self {
        Self {
            required: Features::of(required),
            excluded: Features::default(),
        }
    }

    /// Forces off all features that are neither required, `optional` nor a contract.
    pub fn and_at_most(mut self, optional: &[Feature]) -> Self {
        for &feature in Feature::value_variants() {
            if !(self.required.has(feature) || optional.contains(&feature) || feature.is_contract())
            {
                self.excluded.insert(feature);
            }
        }
        self
    }

    /// Chooses the features of a run, which include exactly one contract.
    pub fn choose(self, rng: &mut Rng) -> Features {
        let mut chosen = Features::default();
        for feature in self.required.iter().filter(|one| !one.is_contract()) {
            chosen.insert(feature);
        }
        // Most features matter because of what they do to share groups.
        let wants_groups = !self.excluded.has(Feature::ShareGroups) && !rng.one_in(4);
        if wants_groups || chosen.iter().any(Feature::needs_share_groups) {
            chosen.insert(Feature::ShareGroups);
        }
        // Runs with few features go deep, and runs with many reach more pairs.
        let percent = rng.pick(&[25, 50, 50, 75]);
        let mut candidates = Feature::value_variants().to_vec();
        candidates.retain(|one| !one.is_contract() && *one != Feature::ShareGroups);
        while !candidates.is_empty() {
            let feature = candidates.swap_remove(rng.below(candidates.len() as u64) as usize);
            let is_possible = !self.excluded.has(feature)
                && chosen.iter().all(|other| feature.combines_with(other))
                && self.contracts().any(|other| feature.combines_with(other))
                && (chosen.has(Feature::ShareGroups) || !feature.needs_share_groups());
            if is_possible && rng.below(100) < percent {
                chosen.insert(feature);
            }
        }
        chosen.insert(self.choose_contract(chosen, rng));
        chosen
    }

    /// The contracts that a run may have. The likelier ones are repeated.
    fn contracts(self) -> impl Iterator<Item = Feature> {
        let is_forced = self.required.has_any(&Feature::CONTRACTS);
        let all = Feature::CONTRACTS.into_iter().chain([Feature::PauseKey; 2]);
        all.filter(move |contract| {
            !self.excluded.has(*contract) && (self.required.has(*contract) || !is_forced)
        })
    }

    fn choose_contract(self, others: Features, rng: &mut Rng) -> Feature {
        let mut contracts = Vec::from_iter(self.contracts());
        contracts.retain(|contract| others.iter().all(|other| contract.combines_with(other)));
        // The other contracts need a cutover, which a compacted topic cannot have.
        let grows_compacted = others.has(Feature::Growth) && others.has(Feature::Compaction);
        if contracts.is_empty() || grows_compacted && contracts.contains(&Feature::DeadLetter) {
            return Feature::DeadLetter;
        }
        rng.pick(&contracts)
    }
}

/// For each allowed pair of features, the number of runs that reached both. Displays as a table.
#[derive(Debug)]
pub struct PairCoverage(BTreeMap<[Feature; 2], u64>);

impl Default for PairCoverage {
    fn default() -> Self {
        let mut pairs = BTreeMap::new();
        for (index, &later) in Feature::value_variants().iter().enumerate() {
            for &earlier in &Feature::value_variants()[..index] {
                if earlier.combines_with(later) {
                    pairs.insert([earlier, later], 0);
                }
            }
        }
        Self(pairs)
    }
}

impl PairCoverage {
    /// Counts a run that reached these features.
    pub fn add(&mut self, reached: Features) {
        for ([first, second], runs) in &mut self.0 {
            *runs += u64::from(reached.has(*first) && reached.has(*second));
        }
    }

    /// The allowed pairs that no run has reached.
    pub fn missing(&self) -> Vec<[Feature; 2]> {
        let missing = self.0.iter().filter(|(_, runs)| **runs == 0);
        missing.map(|(pair, _)| *pair).collect()
    }
}

impl fmt::Display for PairCoverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = Feature::value_variants();
        write!(f, "{:22}", "runs that reached both")?;
        (1..all.len()).try_for_each(|number| write!(f, "{number:>6}"))?;
        for (index, &later) in all.iter().enumerate() {
            write!(f, "\n{:>2} {later:19}", index + 1)?;
            for &earlier in &all[..index] {
                match self.0.get(&[earlier, later]) {
                    Some(runs) => write!(f, "{runs:>6}")?,
                    None => write!(f, "{:>6}", "-")?,
                }
            }
        }
        let allowed = self.0.len();
        let missing = self.missing().len();
        write!(f, "\nreached {} of {allowed} pairs", allowed - missing)
    }
}
