//! `attention`: what needs attention, with causes and remedies.

use corelog_api::attention::AttentionItem;
use corelog_api::operations;

use super::http_client::ConnectionArguments;
use super::trace::with_flags;
use crate::escape::escape;
use crate::failure::Failure;
use crate::output::Output;

/// Prints the findings, the most severe first.
pub fn run(connection: &ConnectionArguments, output: &Output) -> Result<(), Failure> {
    let findings = connection.discover()?.list(operations::list_findings())?;
    if findings.is_empty() {
        output.note("nothing needs attention");
    }
    let flags = connection.to_flags();
    findings
        .iter()
        .try_for_each(|finding| output.result(finding, |finding| format_finding(finding, &flags)))
}

/// With the connection `flags`, the suggested command reaches the same cluster and tenant.
fn format_finding(finding: &AttentionItem, flags: &[String]) -> String {
    let names = [
        ("tenant", &finding.tenant),
        ("group", &finding.group),
        ("topic", &finding.topic),
    ];
    let names = names
        .into_iter()
        .filter_map(|(kind, name)| Some(format!("{kind} {}", escape(name.as_ref()?))));
    let mut subject = Vec::from_iter(names).join(", ");
    if subject.is_empty() {
        subject += "cluster";
    }
    let mut text = format!(
        "{}: {subject}\n  {}",
        finding.severity,
        escape(&finding.problem)
    );
    if let Some(command) = &finding.command {
        text += &format!("\n  see:  {}", escape(&with_flags(command, flags)));
    }
    // The only complete command of a remedy changes a group, so it must not reach another cluster.
    let remedy = match finding.remedy.find("corelog group settings ") {
        Some(start) => {
            let (advice, command) = finding.remedy.split_at(start);
            format!("{advice}{}", with_flags(command, flags))
        }
        None => finding.remedy.clone(),
    };
    format!("{text}\n  next: {}", escape(&remedy))
}
