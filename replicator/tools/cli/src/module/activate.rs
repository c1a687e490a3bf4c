//! `replicator module activate` and `rollback`.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use clap::Args;
use replicator_client::DEFAULT_DEADLINE;
use replicator_offline::{Loss, OfflineError, Rehearsal, has_workflows};
use replicator_proto::replicator::v1 as pb;
use replicator_types::LogIndex;
use serde_json::Value;
use tonic::{Code, Status};

use super::{
    losses::{
        LossCheck, VERSION_ADVICE, announce_pause, changed_past_text, loss_text, losses_json, one_way_text,
        stranded_text,
    },
    mixed_values::MixedValuesArgs,
    nodes::{Admin, Nodes, is_transient, short, whole_hash},
    quoted, store, upload,
};
use crate::{
    ClusterArgs, Failure,
    confirmation::{Question, confirm_loss, open_terminal},
    failure::error_json,
    init, output,
    sql::writer::{TableWriter, WriteArgs},
};

/// Timeout of one activation or rollback RPC. It is long, because retrying a rejected swap repeats all of its work.
const SWAP_TIMEOUT: Duration = Duration::from_secs(60);
/// A swap that pauses the service for less than this is reported only with `--max-pause`.
const NOTABLE_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
#[command(
    after_help = "The module must be ready on every member of the chain, or on a majority of the voters. At the same log index every replica
takes a snapshot of the active module and restores it into the new one. If that fails, the active module continues unchanged,
the reason is printed, and the exit code is 1. Sessions, subscriptions and stored answers are kept. After a lost answer, repeat
the command with the same --expected: it prints the log index of the activation.

First the activation is tried on this computer. If it would lose data, the command names that data and asks. Without a
terminal, it fails unless you give --yes. If it goes on, it saves the state from before the activation."
)]
pub struct ActivateArgs {
    /// The module: its file, which is uploaded first, or the first digits of its hash
    #[arg(value_name = "HASH|FILE")]
    module: String,
    /// The module that must currently be active. Default: any
    #[arg(long, value_name = "HASH")]
    expected: Option<String>,
    #[command(flatten)]
    mixed_values: MixedValuesArgs,
    #[command(flatten)]
    common: SwitchArgs,
}

#[derive(Debug, Args)]
#[command(
    after_help = "Activates the previous module with a snapshot of the current state, never with an old image. If the previous module can't
read the active one's schema, it is refused, and the active one continues. Data for which it has no place is named first, as
for `replicator module activate`."
)]
pub struct RollbackArgs {
    /// The module to replace. Default: the active one
    #[arg(long, value_name = "HASH")]
    expected: Option<String>,
    #[command(flatten)]
    common: SwitchArgs,
}

#[derive(Debug, Args)]
struct SwitchArgs {
    /// How long to retry before giving up. The command waits as long as a node is swapping or rehearsing
    #[arg(long, value_name = "SECONDS", value_parser = output::seconds, default_value = "60")]
    timeout: Duration,
    /// Only show which data would be lost, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Go on without asking, also if data is lost
    #[arg(short, long)]
    yes: bool,
    /// Go on although waiting runs of workflows don't fit the module. They wait for a version that fits
    #[arg(long)]
    strand_runs: bool,
    /// Don't look for losses and stranded runs, which takes as much memory on this computer as an activation takes on a node
    #[arg(long, conflicts_with_all = ["dry_run", "save_dir", "max_pause"])]
    skip_check: bool,
    /// Refuse if the service would pause for longer, as measured on this computer
    #[arg(long, value_name = "SECONDS", value_parser = output::seconds)]
    max_pause: Option<Duration>,
    /// If data is lost, save the state from before in this folder. Default: ~/.local/state/replicator
    #[arg(long, value_name = "DIR")]
    save_dir: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The module that is to be activated.
#[derive(Clone, Copy)]
enum Incoming<'a> {
    File(&'a Bytes),
    Stored(&'a Bytes),
    Previous,
}

impl Incoming<'_> {
    /// Returns the module's bytes. None if the swap would be a no-op, or if the cluster would reject it because the
    /// module is missing or `expected` isn't active.
    async fn load(self, nodes: &Nodes, expected: &Bytes) -> anyhow::Result<Option<Bytes>> {
        let modules = nodes.list().await?;
        let stored = modules.iter().find(|module| match self {
            Self::Stored(hash) => module.sha256 == hash,
            Self::Previous => module.previous,
            Self::File(_) => false,
        });
        let module = match (self, stored.filter(|stored| stored.bytes > 0)) {
            (Self::File(module), _) => module.clone(),
            (_, Some(stored)) => store::fetch_from_any(nodes, &stored.sha256).await?,
            (_, None) => return Ok(None),
        };
        let is_expected_active = modules.iter().any(|module| module.active && module.sha256 == expected);
        Ok((is_expected_active && upload::hash(&module) != expected).then_some(module))
    }
}

impl SwitchArgs {
    /// Returns an admin client whose `--timeout` starts now.
    fn nodes(&self) -> anyhow::Result<Nodes> {
        Ok(Nodes::new(self.cluster.client()?, self.timeout).waiting_for_swaps(self.cluster.format()))
    }

    /// Simulates locally the swap from the module `expected` to `incoming`. None if there would be no swap.
    async fn rehearse(
        &self,
        nodes: &Nodes,
        incoming: Incoming<'_>,
        expected: &Bytes,
    ) -> Result<Option<LossCheck>, Failure> {
        let Some(module) = incoming.load(&nodes.renew(self.timeout), expected).await? else { return Ok(None) };
        Ok(Some(LossCheck::run(&self.cluster, module, self.timeout).await?))
    }

    async fn print_dry_run(&self, nodes: &Nodes, incoming: Incoming<'_>, expected: &Bytes) -> Result<(), Failure> {
        let nothing = "nothing would be activated: the module is missing or active already, or --expected names one that \
                       isn't active; see `replicator module list`";
        let check = self.rehearse(nodes, incoming, expected).await?.context(nothing)?;
        check.replica.release_log().await;
        self.check_pause(&check)?;
        one_way_text(&check.rehearsal).iter().for_each(|text| output::print_remark(self.cluster.format(), text));
        check.print(&self.cluster)?;
        Ok(self.check_runs(&check)?)
    }

    /// Warns about waiting workflow runs whose past calls differ in the new module. Fails if the module can't resume
    /// all runs, unless `--strand-runs` is given.
    fn check_runs(&self, LossCheck { rehearsal, .. }: &LossCheck) -> anyhow::Result<()> {
        changed_past_text(&rehearsal.stranded, VERSION_ADVICE)
            .iter()
            .for_each(|text| output::print_remark(self.cluster.format(), text));
        let Some(text) = stranded_text(&rehearsal.stranded) else { return Ok(()) };
        anyhow::ensure!(
            self.strand_runs,
            "{text}\nWait until they have ended, or {VERSION_ADVICE}. --strand-runs goes on anyway"
        );
        output::print_remark(self.cluster.format(), &text);
        Ok(())
    }

    fn check_pause(&self, LossCheck { rehearsal, .. }: &LossCheck) -> anyhow::Result<()> {
        if rehearsal.pause < NOTABLE_PAUSE && self.max_pause.is_none() {
            return Ok(());
        }
        for place in &rehearsal.forced_backfills {
            let cause = format!(
                "the pause includes the backfill at {place}, which must end before a later file runs. To avoid that, \
                 keep the later files for the next version, and activate it when the backfill has ended"
            );
            output::print_remark(self.cluster.format(), &cause);
        }
        announce_pause(self.cluster.format(), rehearsal.pause, self.max_pause)
    }

    /// Lists the drawbacks of a swap other than losses: that it can't be rolled back, and a pause that makes calls time
    /// out, unless the operator has accepted that by `--max-pause`.
    fn drawbacks(&self, rehearsal: &Rehearsal) -> impl Iterator<Item = String> {
        let times_out = rehearsal.pause > DEFAULT_DEADLINE && self.max_pause.is_none();
        let timeouts = times_out.then(|| format!("calls that wait for more than {DEFAULT_DEADLINE:?} will time out"));
        let way_back = |text| format!("{text}. To keep a way back, first run `replicator snapshot save FILE`");
        timeouts.into_iter().chain(one_way_text(rehearsal).map(way_back))
    }

    /// Waits for the active module's backfills, and prints its migration warnings, except for the losses already
    /// `named`.
    async fn finish_migrations(&self, named: &[Loss]) -> anyhow::Result<()> {
        let args = WriteArgs { yes: self.yes, max_pause: None };
        let mut writer = match TableWriter::connect(&self.cluster, None, &args).await {
            Ok(writer) => writer,
            Err(Failure::Usage(_)) => return Ok(()), // The module has no tables.
            Err(failure) => {
                let text = format!("can't find out whether a migration must go on in steps: {}", failure.message());
                output::print_remark(self.cluster.format(), &text);
                return Ok(());
            }
        };
        let is_named = |risk: &str| named.iter().any(|loss| loss.what == risk);
        writer.finish_migrations(is_named).await.map(drop)
    }

    /// Simulates the swap, prints its pause and the data that it would lose, and fails unless the operator accepts. None
    /// if there is no result, for example with `--skip-check`.
    async fn accept_losses(
        &self,
        nodes: &Nodes,
        incoming: Incoming<'_>,
        expected: &Bytes,
    ) -> Result<Option<LossCheck>, Failure> {
        if self.skip_check {
            let loss = "with --skip-check, data may be lost, and the state from before isn't saved";
            confirm_loss(self.cluster.format(), loss, self.yes, &Question::ACTIVATE)?;
            return Ok(None);
        }
        let rehearsed = self.rehearse(nodes, incoming, expected).await;
        rehearsed
            .iter()
            .flatten()
            .try_for_each(|check| self.check_runs(check).and_then(|()| self.check_pause(check)))?;
        let (loss, check) = match rehearsed {
            Err(failure) if self.max_pause.is_some() => return Err(failure),
            Ok(Some(check)) => {
                let Rehearsal { new: (_, module), losses, stranded, .. } = &check.rehearsal;
                (loss_text(module, losses, stranded), Some(check))
            }
            Ok(None) => return Ok(None),
            Err(Failure::Failed(error)) if matches!(error.downcast_ref(), Some(OfflineError::Backfill(_))) => {
                return Err(error.into());
            }
            // The cluster will reject the module too, with its own explanation.
            Err(Failure::Failed(error)) if matches!(error.downcast_ref(), Some(OfflineError::ModuleRefused(_))) => {
                return Ok(None);
            }
            Err(failure) => {
                let modules = nodes.renew(self.timeout).list().await.unwrap_or_default();
                if !self.strand_runs && modules.iter().any(|module| module.active && has_workflows(&module.description))
                {
                    return Err(anyhow!(
                        "can't check the waiting runs: {}. --strand-runs goes on anyway",
                        failure.message()
                    )
                    .into());
                }
                (Some(format!("can't find out whether data is lost: {}", failure.message())), None)
            }
        };
        // A script needs no `--yes` for mere drawbacks. Otherwise it would pass that flag always, and accept losses too.
        let is_accepted = self.yes || loss.is_none() && open_terminal().is_none();
        let drawbacks = check.iter().flat_map(|check| self.drawbacks(&check.rehearsal));
        let text = drawbacks.chain(loss).collect::<Vec<_>>().join("\n");
        if !text.is_empty() {
            confirm_loss(self.cluster.format(), &text, is_accepted, &Question::ACTIVATE)?;
        }
        Ok(check)
    }

    /// Saves the state from before the activation if data was lost, and prints the result. `is_retry` is true if
    /// an earlier attempt of this command may have made the swap.
    async fn conclude(
        &self,
        done: pb::ActivateModuleResponse,
        is_retry: bool,
        mut check: Option<LossCheck>,
    ) -> Result<(), Failure> {
        let mut json = serde_json::to_value(&done)?;
        json["losses"] = check.as_ref().map(|check| losses_json(&check.rehearsal.losses)).into();
        json["stranded_runs"] = serde_json::to_value(check.as_ref().map(|check| &check.rehearsal.stranded))?;
        json["saved_state"] = Value::Null;
        let mut remark = None;
        if let Some(check) = check.as_mut().filter(|check| !check.rehearsal.losses.list.is_empty()) {
            remark = Some(match check.save(&self.cluster, LogIndex(done.log_index), self.save_dir.as_deref()).await {
                Ok(file) => {
                    json["saved_state"] = file.display().to_string().into();
                    format!(
                        "the state from before stays in {} until you delete it; `replicator export --from` and `replicator snapshot restore` read it",
                        quoted(&file)
                    )
                }
                Err(failure) => format!(
                    "can't save the state from before: {}. `replicator export --before-activation` reads it as long as the log reaches back",
                    failure.message()
                ),
            });
        }
        print_activation(&self.cluster, &done, is_retry, json)?;
        remark.iter().for_each(|remark| output::print_remark(self.cluster.format(), remark));
        let mut named = Vec::new();
        if let Some(check) = check {
            named = check.rehearsal.losses.list;
            check.replica.release_log().await;
        }
        Ok(self.finish_migrations(&named).await.context("the module is active")?)
    }
}

/// Resolves `--expected`, or else returns the active module's hash. It is resolved only once, so that the activation is
/// an idempotent compare-and-swap that can be retried.
async fn expected_active_module(cluster: &Nodes, given: Option<&str>) -> anyhow::Result<Bytes> {
    match given {
        Some(digits) => cluster.find_hash(digits).await,
        None => cluster.active().await,
    }
}

pub async fn run(ActivateArgs { module, expected: given, mixed_values, common }: ActivateArgs) -> Result<(), Failure> {
    let (cluster, file) = (common.nodes()?, Path::new(&module));
    let (hash, bytes) = if whole_hash(&module).is_some() || !(file.is_file() || module.contains(['/', '.'])) {
        (cluster.find_hash(&module).await?, None)
    } else {
        let bytes = Bytes::from(init::read_module(file, common.cluster.format())?);
        (upload::hash(&bytes), Some(bytes))
    };
    let incoming = bytes.as_ref().map_or(Incoming::Stored(&hash), Incoming::File);
    let expected = expected_active_module(&cluster, given.as_deref()).await?;
    let loaded = incoming.load(&cluster.renew(common.timeout), &expected).await?;
    if let Some(module) = &loaded {
        let config = async || fetch_app_config(&cluster.renew(common.timeout)).await;
        mixed_values.check(module, config, common.cluster.format()).await?;
    }
    let incoming = loaded.as_ref().map_or(incoming, Incoming::File);
    if common.dry_run {
        return common.print_dry_run(&cluster, incoming, &expected).await;
    }
    let check = common.accept_losses(&cluster, incoming, &expected).await?;
    let cluster = cluster.renew(common.timeout);
    let done = match bytes {
        // Check `--expected` before the upload: reactivating the expected module is a no-op, but fails if another is
        // active.
        Some(bytes) if given.is_none() || activate_module(&cluster, &expected, &expected).await.is_ok() => {
            upload::judge(&upload::upload_to_all(&cluster, bytes, common.timeout).await?)?;
            activate_module(&cluster, &hash, &expected).await.map_err(|error| add_upload_hint(error, &hash))?
        }
        _ => activate_module(&cluster, &hash, &expected).await?,
    };
    common.conclude(done, cluster.has_retried() && hash != expected, check).await
}

/// Returns the application's configuration. It is empty if a node of 0.8 responds, which can't tell it.
async fn fetch_app_config(nodes: &Nodes) -> anyhow::Result<Bytes> {
    let get = async |mut admin: Admin| match admin.get_app_config(pb::GetAppConfigRequest {}).await {
        Err(status) if status.code() == Code::Unimplemented => Ok(Bytes::new()),
        response => Ok(response?.into_inner().app_config),
    };
    nodes.call(get).await
}

/// Extends the error of a rejected activation with a hint that the module stays uploaded, and how to delete it.
fn add_upload_hint(error: anyhow::Error, hash: &[u8]) -> anyhow::Error {
    if error.downcast_ref::<Status>().is_none_or(is_transient) {
        return error; // The activation may have succeeded.
    }
    let told = error_json(&error)["message"].as_str().unwrap_or_default().to_owned();
    let hash = short(hash);
    error.context(format!(
        "{told}. The new module stays uploaded: `replicator module remove {hash}` deletes it when the log no longer needs it"
    ))
}

/// Activates `module` in place of `expected`.
pub async fn activate_module(
    cluster: &Nodes,
    module: &Bytes,
    expected: &Bytes,
) -> anyhow::Result<pb::ActivateModuleResponse> {
    let order = pb::ActivateModuleRequest { sha256: module.clone(), expected_sha256: expected.clone() };
    let switch = async |mut admin: Admin| admin.activate_module(cluster.within(SWAP_TIMEOUT, order.clone())).await;
    Ok(cluster.change(switch).await?.into_inner())
}

pub async fn roll_back(RollbackArgs { expected, common }: RollbackArgs) -> Result<(), Failure> {
    let cluster = common.nodes()?;
    let expected = expected_active_module(&cluster, expected.as_deref()).await?;
    if common.dry_run {
        return common.print_dry_run(&cluster, Incoming::Previous, &expected).await;
    }
    let check = common.accept_losses(&cluster, Incoming::Previous, &expected).await?;
    let (cluster, order) = (cluster.renew(common.timeout), pb::RollbackModuleRequest { expected_sha256: expected });
    let roll_back = async |mut admin: Admin| admin.rollback_module(cluster.within(SWAP_TIMEOUT, order.clone())).await;
    let done = cluster.change(roll_back).await?.into_inner();
    common.conclude(done, cluster.has_retried(), check).await
}

fn print_activation(
    cluster: &ClusterArgs,
    done: &pb::ActivateModuleResponse,
    is_retry: bool,
    mut json: Value,
) -> Result<(), Failure> {
    if done.already {
        // The last RPC switched nothing, so there are no measurements.
        (json["paused_us"], json["state_digest"]) = (Value::Null, Value::Null);
    }
    let what = format!("{} ({})", done.description, short(&done.sha256));
    cluster.print(json, || match done.already {
        true if is_retry && !done.previous_sha256.is_empty() => {
            format!("{what} runs from log index {} on, in place of {}", done.log_index, short(&done.previous_sha256))
        }
        true => format!("{what} is active already, since log index {}", done.log_index),
        false => format!(
            "{what} runs from log index {} on, in place of {}\nthis stopped the state machine of {} for {:.1} ms; digest {:016x}",
            done.log_index,
            short(&done.previous_sha256),
            done.node_id,
            done.paused_us as f64 / 1e3,
            done.state_digest
        ),
    })?;
    if !done.lacking_node_ids.is_empty() {
        let lacking = done.lacking_node_ids.join(", ");
        let text = format!("{lacking} didn't report the module as ready, and will fetch it from the others if needed");
        output::print_remark(cluster.output.output, &text);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_activation_says_that_the_module_stays_uploaded() {
        let told = |status: Status| error_json(&add_upload_hint(status.into(), &[0xab; 32]))["message"].to_string();
        let words = told(Status::failed_precondition("its schema is another one"));
        assert!(words.starts_with("\"its schema is another one. The new module stays uploaded"), "{words}");
        assert!(words.contains("module remove abababababab`") && words.matches("schema").count() == 1, "{words}");
        assert_eq!(told(Status::unavailable("no answer")), "\"no answer\"");
    }
}
