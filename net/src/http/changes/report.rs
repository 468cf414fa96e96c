//! Collects the consequences of one change.

use corelog_api::changes::{ChangePreview, Consequence, ConsequenceKind};
use corelog_engine::metadata::TopicTag;
use serde::Serialize;

use crate::http::topics::entity_tag;

/// Maximum number of consequences that the warning repeats.
const WARNING_CLAUSES_MAX: usize = 10;

/// The topic and the group that a consequence concerns.
#[derive(Clone, Copy, Debug, Default)]
pub struct Scope<'a> {
    /// `None` if it concerns none or several, or if the caller may not describe it.
    pub topic: Option<&'a str>,
    /// Likewise.
    pub group: Option<&'a str>,
}

/// A [`ChangePreview`] under construction.
#[derive(Debug, Default)]
pub struct Report(ChangePreview);

impl Report {
    /// Adds a consequence that needs a confirmation.
    pub fn add(
        &mut self,
        kind: ConsequenceKind,
        scope: Scope<'_>,
        count: Option<u64>,
        text: String,
    ) -> &mut Consequence {
        self.0.consequences.push_mut(Consequence {
            kind: kind.into(),
            text,
            topic: scope.topic.map(str::to_owned),
            group: scope.group.map(str::to_owned),
            count,
            is_advisory: false,
        })
    }

    /// Adds an effect that needs none.
    pub fn note(&mut self, text: String) {
        self.0.notes.push(text);
    }

    /// Whether the change gives up nothing so far.
    pub fn is_harmless(&self) -> bool {
        self.0.consequences.is_empty()
    }

    /// Confines the change to the topic or the group that has this tag.
    pub fn confine_to(&mut self, tag: TopicTag) {
        self.0.if_match = Some(entity_tag(tag));
    }

    /// Confines the change by replacing its body.
    pub fn replace_body(&mut self, body: &impl Serialize) {
        self.0.body = Some(serde_json::json!(body));
    }

    /// The answer, with its warning.
    pub fn finish(mut self) -> ChangePreview {
        let consequences = &mut self.0.consequences;
        consequences.sort_by_key(|consequence| consequence.is_advisory);
        let named = consequences.iter().take(WARNING_CLAUSES_MAX);
        let mut clauses = Vec::from_iter(named.map(|consequence| consequence.text.clone()));
        let more = consequences.len() - clauses.len();
        clauses.extend((more > 0).then(|| format!("and {more} more")));
        self.0.warning = (!clauses.is_empty()).then(|| clauses.join("; "));
        self.0
    }
}
