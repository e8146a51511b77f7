//! Describes the steps that take a running cluster from one list of machines to another.

use super::machines::{Machines, Nodes};

pub(super) const NO_SHARED_MACHINE: &str = "\
None of the previous machines is in the new list, so these machines form a new, empty cluster.
To move a running cluster, restore the previous list, and replace one machine at a time.
For a second environment, use a new --dir, so that it gets its own secrets.";

/// `deploy` is the command that runs the script of that name. Returns `None` without a change, or
/// if no machine stays.
///
/// New machines come first, and the others restart last. While a dead machine is a voter, the
/// cluster may need every other voter for its quorum.
pub(super) fn steps(before: &Nodes, machines: &Machines, deploy: &str) -> Option<String> {
    let Machines { nodes, domain, .. } = machines;
    let (kept, added) = nodes.split_by(before);
    let (_, dropped) = before.split_by(nodes);
    if added.is_empty() && dropped.is_empty() {
        return None;
    }
    let first_kept = kept.first()?;
    // A new machine has the newest program, and is known to run.
    let asked = added.first().unwrap_or(first_kept);
    let added = added.join(" ");
    let mut steps = Vec::new();
    if !dropped.is_empty() {
        steps.push(format!(
            "Remove the public address of {} from the DNS records of {domain}.",
            dropped.join(" ")
        ));
    }
    if !added.is_empty() {
        steps.push(format!(
            "Open all firewalls for {added}, and install:\n  {deploy} {added} --keep-app"
        ));
    }
    for address in &dropped {
        steps.push(format!("If {address} is dead:\n  ssh root@{asked} flotilla remove {address}"));
    }
    for address in &dropped {
        steps.push(format!(
            "If {address} is still running, wait for the TTL of the DNS records to expire. \
             Then:\n  ssh root@{address} 'flotilla leave && bash flotilla/uninstall && rm -r \
             flotilla'"
        ));
    }
    let kept = kept.join(" ");
    steps.push(format!("Give the other machines the new list:\n  {deploy} {kept} --keep-app"));
    if !added.is_empty() {
        steps.push(format!("Add the public address of {added} to the DNS records of {domain}."));
    }
    let mut text = "The machines have changed. If the cluster is already running:".to_owned();
    for (index, step) in steps.iter().enumerate() {
        text += &format!("\n{}. {step}", index + 1);
    }
    if nodes.voters() != before.voters() {
        text += &format!("\nThe cluster then has {} voters.", nodes.voters());
    }
    Some(text + &format!("\nIf it is not running yet, add your application, and run `{deploy}`."))
}
