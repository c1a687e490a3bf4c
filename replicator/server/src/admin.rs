//! Implements `AdminService`, the gRPC API for operators' tools.

mod change_list;
mod limits;
mod log;
mod members;
mod module_checks;
mod module_lines;
mod operator_change;

use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{StreamExt as _, future::BoxFuture, stream};
use replicator_environment::{ConnectionSlots, SlotHolder};
use replicator_machine::LogOut;
use replicator_node::{
    ActivateError, ActivationResult, CallerId, ClusterSettings, EraseError, FoundingError, Node, SetAppConfigError,
    SetLimitsError, UpgradeError,
};
use replicator_proto::replicator::v1::{self as pb, admin_service_server::AdminService};
use replicator_replication::{Member, Placement, steward::Change};
use replicator_storage::ChangeList;
use replicator_storage::ImagePiece;
use replicator_types::{ClusterId, DiskId, FetchId, LogIndex, User};
use replicator_web::{fetches::ListedFetch, http::Application};
use tonic::{Request, Response, Status, Streaming};

use self::operator_change::{OperatorChange, call, call_about, request_as};
use super::{
    Audience, Fetches, ResponseStream, admission, deadline, errors, grpc_timeout, http::Sessions,
    metrics::MetricsHistory, micros, millis, modules, query, status,
};

/// Maximum timeout of `QueryAs` and `ExecuteAs`. Higher than for clients' calls, because reports and imports take
/// longer.
const AS_USER_DEADLINE_MAX: Duration = Duration::from_secs(10 * 60);

pub(super) struct AdminApi {
    pub(super) node: Arc<Node>,
    pub(super) fetches: Arc<Fetches>,
    /// The slots of this node's client connections, which `ListConnections` lists.
    pub(super) slots: ConnectionSlots,
    pub(super) metrics: MetricsHistory,
    /// The sessions in which `ExecuteAs` runs operators' requests on behalf of users.
    pub(super) sessions: Sessions,
    pub(super) application: Application,
}

/// Like [`deadline`], but caps the timeout at [`AS_USER_DEADLINE_MAX`].
fn long_deadline<T>(request: &Request<T>) -> Instant {
    let asked = grpc_timeout(request.metadata().as_ref());
    asked.map_or_else(|| deadline(request), |asked| Instant::now() + (asked - asked / 10).min(AS_USER_DEADLINE_MAX))
}

fn invalid_argument(message: impl Into<String>) -> Status {
    errors::invalid_argument(message).into()
}

fn refused(error: impl fmt::Display) -> Status {
    Status::failed_precondition(error.to_string())
}

/// Returns the first 12 hex digits of a module's hash, as the CLI prints them.
fn short(sha256: &[u8]) -> String {
    base16ct::lower::encode_string(&sha256[..sha256.len().min(6)])
}

/// Converts the description of a node that an operator adds. It is never a preferred primary yet: the node reports that
/// preference itself, later.
fn member(member: pb::Member) -> Member {
    Member {
        node: member.node_id,
        disk: DiskId(member.disk_id),
        client_address: member.client_address,
        peer_address: member.peer_address,
        voter: !member.never_votes,
        witness: member.witness,
        placement: if member.never_votes { Placement::NeverVotes } else { Placement::Ordinary },
    }
}

impl AdminApi {
    /// Begins the audit record of an operator's change to the cluster. `what` begins with a verb.
    fn change<T>(&self, request: &Request<T>, what: impl Into<String>) -> BoxFuture<'_, OperatorChange> {
        Box::pin(OperatorChange::begin(&self.node, call(request, ChangeList::Cluster, what)))
    }

    /// Completes the audit record of a module activation, and converts the result to the response.
    async fn end_activation(
        &self,
        change: OperatorChange,
        activated: Result<ActivationResult, ActivateError>,
    ) -> Result<Response<pb::ActivateModuleResponse>, Status> {
        let response = modules::activation_response(&self.node, activated);
        if let Ok(activated) = response.as_ref().map(Response::get_ref) {
            let pb::ActivateModuleResponse { sha256, description, already, .. } = activated;
            let remark = if *already { ", which was active already" } else { "" };
            change.describe(format!("activate module {} ({description}){remark}", short(sha256)));
        }
        change.end(response).await
    }
}

#[tonic::async_trait]
impl AdminService for AdminApi {
    async fn status(&self, request: Request<pb::StatusRequest>) -> Result<Response<pb::StatusResponse>, Status> {
        let state_hash = request.get_ref().state_hash;
        if state_hash {
            // Restricted to operators, because hashing the state pauses the state machine.
            admission::for_operators(&request, "state_hash")?;
        }
        let mut faults =
            Vec::from_iter(self.fetches.describe_problem().into_iter().chain(self.slots.describe_problem()));
        if let Some(module) = self.node.status().applied.active_module() {
            let failed = [self.check_signatures(module).await, self.check_routes(module).await];
            faults.extend(failed.into_iter().filter_map(Result::err).map(|error| error.message().to_owned()));
        }
        let mut response = status::status(&self.node, state_hash, faults).await?;
        if let Some(divergence) = &mut response.divergence
            && admission::for_operators(&request, "a request of somebody else").is_err()
        {
            divergence.request = None;
        }
        Ok(Response::new(response))
    }

    async fn list_connections(
        &self,
        _: Request<pb::ListConnectionsRequest>,
    ) -> Result<Response<pb::ListConnectionsResponse>, Status> {
        let connection = |holder: SlotHolder| {
            let (user, role) = holder.who.unwrap_or_default();
            pb::Connection {
                address: holder.address.map(|address| address.to_string()).unwrap_or_default(),
                user,
                role: role.to_owned(),
                requests: holder.requests,
                open_ms: millis(holder.since.elapsed()),
            }
        };
        let connections = self.slots.holders().into_iter().map(connection).collect();
        Ok(Response::new(pb::ListConnectionsResponse { connections }))
    }

    async fn list_metrics(
        &self,
        request: Request<pb::ListMetricsRequest>,
    ) -> Result<Response<pb::ListMetricsResponse>, Status> {
        let last_us = i64::try_from(request.get_ref().last_ms.saturating_mul(1_000)).unwrap_or(i64::MAX);
        let from_us =
            if last_us == 0 { i64::MIN } else { self.node.environment.clock.now_us().saturating_sub(last_us) };
        Ok(Response::new(self.metrics.since(from_us)))
    }

    async fn upload_module(
        &self,
        request: Request<Streaming<pb::UploadModuleRequest>>,
    ) -> Result<Response<pb::UploadModuleResponse>, Status> {
        let change = self.change(&request, "upload a module").await;
        let uploaded = modules::upload(&self.node, request).await;
        if let Ok(uploaded) = &uploaded {
            let pb::UploadModuleResponse { sha256, description } = uploaded.get_ref();
            change.describe(format!("upload module {} ({description})", short(sha256)));
        }
        change.end(uploaded).await
    }

    async fn list_modules(
        &self,
        _: Request<pb::ListModulesRequest>,
    ) -> Result<Response<pb::ListModulesResponse>, Status> {
        let listed = self.node.modules.list().await.map_err(|error| errors::error_with_details(&self.node, error))?;
        Ok(Response::new(pb::ListModulesResponse { modules: listed.into_iter().map(modules::message).collect() }))
    }

    async fn activate_module(
        &self,
        request: Request<pb::ActivateModuleRequest>,
    ) -> Result<Response<pb::ActivateModuleResponse>, Status> {
        let deadline = deadline(&request);
        let module = modules::hash(&request.get_ref().sha256, "sha256")?;
        let expected = modules::hash_if_any(&request.get_ref().expected_sha256, "expected_sha256")?;
        self.check_activation(module).await?;
        let change = self.change(&request, format!("activate module {}", short(&module.0))).await;
        self.end_activation(change, self.node.modules.activate(module, expected, deadline).await).await
    }

    async fn rollback_module(
        &self,
        request: Request<pb::RollbackModuleRequest>,
    ) -> Result<Response<pb::ActivateModuleResponse>, Status> {
        let deadline = deadline(&request);
        let expected = modules::hash_if_any(&request.get_ref().expected_sha256, "expected_sha256")?;
        let change = self.change(&request, "activate the module before").await;
        self.end_activation(change, self.node.modules.roll_back(expected, deadline).await).await
    }

    async fn remove_module(
        &self,
        request: Request<pb::RemoveModuleRequest>,
    ) -> Result<Response<pb::RemoveModuleResponse>, Status> {
        let module = modules::hash(&request.get_ref().sha256, "sha256")?;
        let change = self.change(&request, format!("remove module {}", short(&module.0))).await;
        let removed = self.node.modules.remove(module).await;
        let existed = change.end(removed.map_err(|error| errors::of_removal(&self.node, error))).await?;
        Ok(Response::new(pb::RemoveModuleResponse { existed }))
    }

    async fn upgrade_engine(
        &self,
        request: Request<pb::UpgradeEngineRequest>,
    ) -> Result<Response<pb::UpgradeEngineResponse>, Status> {
        let deadline = deadline(&request);
        let change = self.change(&request, format!("change the engine to {}", request.get_ref().to_engine)).await;
        let pb::UpgradeEngineRequest { from_engine, to_engine } = request.into_inner();
        let index = self.node.requests.upgrade_engine(from_engine, to_engine, deadline).await;
        let index = index.map_err(|error| match error {
            UpgradeError::Node(error) => errors::error_with_details(&self.node, error).into(),
            UpgradeError::Bad(why) => invalid_argument(why),
            refused @ UpgradeError::Refused(_) => Status::failed_precondition(refused.to_string()),
        });
        Ok(Response::new(pb::UpgradeEngineResponse { log_index: change.end(index).await?.0 }))
    }

    async fn hold_upgrade(
        &self,
        request: Request<pb::HoldUpgradeRequest>,
    ) -> Result<Response<pb::HoldUpgradeResponse>, Status> {
        let hold = request.get_ref().hold;
        if hold != self.node.status().upgrade_held {
            let change = self.change(&request, if hold { "hold the upgrade" } else { "finish the upgrade" }).await;
            let stored = self.node.modules.hold_upgrade(hold).await;
            change.end(stored.map_err(|error| Status::internal(error.to_string()))).await?;
        }
        Ok(Response::new(pb::HoldUpgradeResponse {}))
    }

    async fn list_limits(
        &self,
        request: Request<pb::ListLimitsRequest>,
    ) -> Result<Response<pb::ListLimitsResponse>, Status> {
        let listed = self.node.modules.limits(deadline(&request)).await;
        let (used, level) = listed.map_err(|error| errors::error_with_details(&self.node, error))?;
        let least_length = self.node.modules.least_length().map(limits::least_length_message);
        let limits = used.into_iter().map(limits::message).chain(least_length).collect();
        Ok(Response::new(pb::ListLimitsResponse { feature_level: level.into(), limits }))
    }

    async fn set_limits(
        &self,
        request: Request<pb::SetLimitsRequest>,
    ) -> Result<Response<pb::SetLimitsResponse>, Status> {
        let deadline = deadline(&request);
        let given = &request.get_ref().limits;
        let named = given.iter().map(|limit| format!("{} {}", limit.name, limit.value)).collect::<Vec<_>>();
        let change = self.change(&request, format!("set limits: {}", named.join(", "))).await;
        let (change, changes) = change.check(limits::parse_change(given.clone()).map_err(invalid_argument)).await?;
        let modules = &self.node.modules;
        let set = match changes {
            limits::LimitChange::Application(changes) => modules.set_limits(changes, deadline).await.map(Some),
            limits::LimitChange::LeastLength(length) => modules.set_least_length(length).await.map(|()| None),
        };
        let index = set.map_err(|error| match error {
            SetLimitsError::Node(error) => errors::error_with_details(&self.node, error).into(),
            error => refused(error),
        });
        let index = change.end(index).await?;
        Ok(Response::new(pb::SetLimitsResponse { log_index: index.unwrap_or_default().0 }))
    }

    async fn get_app_config(
        &self,
        request: Request<pb::GetAppConfigRequest>,
    ) -> Result<Response<pb::GetAppConfigResponse>, Status> {
        let read = self.node.modules.app_config(deadline(&request)).await;
        let app_config = read.map_err(|error| errors::error_with_details(&self.node, error))?;
        Ok(Response::new(pb::GetAppConfigResponse { app_config }))
    }

    async fn set_app_config(
        &self,
        request: Request<pb::SetAppConfigRequest>,
    ) -> Result<Response<pb::SetAppConfigResponse>, Status> {
        let change = self.change(&request, "change the application's configuration").await;
        let set = self.node.modules.set_app_config(request.get_ref().app_config.clone(), deadline(&request)).await;
        let index = set.map_err(|error| match error {
            SetAppConfigError::Node(error) => errors::error_with_details(&self.node, error).into(),
            error => refused(error),
        });
        Ok(Response::new(pb::SetAppConfigResponse { log_index: change.end(index).await?.unwrap_or_default().0 }))
    }

    async fn erase(&self, request: Request<pb::EraseRequest>) -> Result<Response<pb::EraseResponse>, Status> {
        let change = self.change(&request, "erase deleted data").await;
        let index = self.node.modules.erase(deadline(&request)).await.map_err(|error| match error {
            EraseError::Node(error) => errors::error_with_details(&self.node, error).into(),
            error => refused(error),
        });
        Ok(Response::new(pb::EraseResponse { log_index: change.end(index).await?.0 }))
    }

    async fn end_logins(
        &self,
        request: Request<pb::EndLoginsRequest>,
    ) -> Result<Response<pb::EndLoginsResponse>, Status> {
        let (deadline, name) = (deadline(&request), request.get_ref().user.clone());
        if !name.starts_with("openid:") {
            let why =
                "name a user like openid:https://id.example#7. `replicator logout` also takes one like account:ann";
            return Err(invalid_argument(why));
        }
        let user = User::try_from(name).map_err(|error| invalid_argument(error.to_string()))?;
        let change =
            OperatorChange::begin(&self.node, call_about(&request, ChangeList::Requests, "log out", &user)).await;
        let ended = self.node.requests.log_out(LogOut::AllOf(user), deadline).await;
        let ended = ended.map_err(|error| errors::error_with_details(&self.node, error));
        Ok(Response::new(pb::EndLoginsResponse { ended: change.end(ended).await? }))
    }

    async fn list_fetches(
        &self,
        _: Request<pb::ListFetchesRequest>,
    ) -> Result<Response<pb::ListFetchesResponse>, Status> {
        let fetch = |fetch: ListedFetch| pb::Fetch {
            fetch_id: Bytes::copy_from_slice(&fetch.id.0),
            log_index: fetch.index.0,
            age_ms: millis(fetch.age),
            method: fetch.method,
            url: fetch.url,
            failed_attempts: fetch.failed_attempts,
            failure: fetch.failure,
            body: fetch.body,
            idempotency_key: fetch.key,
            timer_id: fetch.timer_id,
            blocked: fetch.is_blocked,
            unrepeatable: fetch.is_unrepeatable,
        };
        let fetches = self.fetches.list().await.into_iter().map(fetch).collect();
        Ok(Response::new(pb::ListFetchesResponse { fetches, held: self.node.fetches.is_held() }))
    }

    async fn release_fetches(
        &self,
        request: Request<pb::ReleaseFetchesRequest>,
    ) -> Result<Response<pb::ReleaseFetchesResponse>, Status> {
        let change = self.change(&request, "release the held requests of the module").await;
        let released = self.node.fetches.release().await.map_err(|error| errors::error_with_details(&self.node, error));
        Ok(Response::new(pb::ReleaseFetchesResponse { released: change.end(released).await? }))
    }

    async fn give_up_fetch(
        &self,
        request: Request<pb::GiveUpFetchRequest>,
    ) -> Result<Response<pb::GiveUpFetchResponse>, Status> {
        let id = FetchId::try_from(&request.get_ref().fetch_id[..]);
        let id = id.map_err(|_| invalid_argument("fetch_id must have 16 bytes"))?;
        let change = self.change(&request, format!("give up the request {id} of the module")).await;
        let given_up = self.fetches.give_up(id).await;
        if matches!(given_up, Ok(false)) {
            change.describe(format!("give up the request {id} of the module, which wasn't pending"));
        }
        let given_up = given_up.map_err(|error| errors::error_with_details(&self.node, error));
        Ok(Response::new(pb::GiveUpFetchResponse { given_up: change.end(given_up).await? }))
    }

    async fn bootstrap(
        &self,
        request: Request<pb::BootstrapRequest>,
    ) -> Result<Response<pb::BootstrapResponse>, Status> {
        let given = request.get_ref().clone();
        let founding = ClusterSettings {
            cluster: ClusterId::try_from(&given.cluster_id[..])
                .map_err(|_| invalid_argument("cluster_id must have 16 bytes"))?,
            members: given.members.into_iter().map(member).collect(),
            module: modules::hash(&given.module_sha256, "module_sha256")?,
            app_config: given.app_config,
            limits: limits::for_founding(given.limits),
        };
        self.check_signatures(founding.module).await?;
        self.check_routes(founding.module).await?;
        let names: Vec<&str> = founding.members.iter().map(|member| member.node.as_str()).collect();
        let change = self.change(&request, format!("create the cluster of {}", names.join(", "))).await;
        let index = match self.node.found_cluster(founding).await {
            // The first entry may still commit, so leave the audit record's outcome unknown.
            Err(error @ (FoundingError::Incomplete(_) | FoundingError::Stopping)) => return Err(refused(error)),
            founded => change.end(founded.map_err(refused)).await?,
        };
        Ok(Response::new(pb::BootstrapResponse { log_index: index.0 }))
    }

    async fn take_snapshot(
        &self,
        request: Request<pb::TakeSnapshotRequest>,
    ) -> Result<Response<pb::TakeSnapshotResponse>, Status> {
        let change =
            OperatorChange::begin(&self.node, call(&request, ChangeList::Snapshots, "take an image of the state"))
                .await;
        let taken = change.end(self.node.take_image().await.map_err(refused)).await?;
        Ok(Response::new(pb::TakeSnapshotResponse {
            log_index: taken.position.index.0,
            state_bytes: taken.state_bytes,
            file_bytes: taken.file_bytes,
            took_us: micros(taken.took),
            paused_us: micros(taken.paused),
            paused_cpu_us: micros(taken.paused_cpu),
        }))
    }

    type SaveSnapshotStream = ResponseStream<pb::SaveSnapshotResponse>;

    async fn save_snapshot(
        &self,
        request: Request<pb::SaveSnapshotRequest>,
    ) -> Result<Response<Self::SaveSnapshotStream>, Status> {
        let Node { images, requests, .. } = &*self.node;
        let what = if request.get_ref().temporary { "download the present state" } else { "save a snapshot" };
        let change = OperatorChange::begin(&self.node, call(&request, ChangeList::Snapshots, what)).await;
        let pb::SaveSnapshotRequest { newest, oldest, latest_log_index, latest_time_us, temporary } =
            request.into_inner();
        let is_old_enough =
            |index: LogIndex, time_us| Some(index.0) <= latest_log_index || Some(time_us) <= latest_time_us;
        let saved = match oldest {
            _ if temporary => images.save_temporary(requests, self.node.config().mode).await,
            true => images.save_older(requests, self.node.config().mode, is_old_enough).await,
            false => images.save(requests, self.node.config().mode, newest).await,
        };
        let (change, (saving, up_to_date)) = change.check(saved.map_err(refused)).await?;
        let first = pb::SaveSnapshotResponse {
            total_bytes: saving.bytes,
            log_index: saving.manifest.position().index.0,
            up_to_date,
            ..pb::SaveSnapshotResponse::default()
        };
        let pieces = stream::try_unfold((saving, Some(change)), async |(mut saving, mut change)| {
            let piece = saving.next().await.map_err(|error| Status::internal(error.to_string()))?;
            let is_last = piece.as_ref().is_none_or(|piece| piece.offset + piece.bytes.len() as u64 >= saving.bytes);
            if let Some(change) = change.take_if(|_| is_last) {
                change.end(Ok::<_, Status>(())).await?;
            }
            Ok(piece.map(|ImagePiece { offset, bytes, checksum }| {
                let piece = pb::SaveSnapshotResponse { offset, piece: bytes, checksum, ..Default::default() };
                (piece, (saving, change))
            }))
        });
        Ok(Response::new(Box::pin(stream::iter([Ok(first)]).chain(pieces))))
    }

    type DownloadModuleStream = ResponseStream<pb::DownloadModuleResponse>;

    async fn download_module(
        &self,
        request: Request<pb::DownloadModuleRequest>,
    ) -> Result<Response<Self::DownloadModuleStream>, Status> {
        let chunks = modules::chunks(&self.node, modules::hash(&request.get_ref().sha256, "sha256")?).await?;
        Ok(Response::new(Box::pin(stream::iter(chunks.map(|chunk| Ok(pb::DownloadModuleResponse { chunk }))))))
    }

    async fn query_as(&self, request: Request<pb::QueryAsRequest>) -> Result<Response<pb::QueryAsResponse>, Status> {
        let deadline = long_deadline(&request);
        let user = User::try_from(request.get_ref().user.clone());
        let user = user.map_err(|error| invalid_argument(error.to_string()))?;
        self.node.changes.record_query(call_about(&request, ChangeList::Queries, "send queries as", &user)).await;
        let request = request.into_inner().request;
        let caller = CallerId::new(user.as_str(), ());
        let query = pb::QueryRequest { request, ..pb::QueryRequest::default() };
        let pb::QueryResponse { response, log_index, node_id, .. } =
            query::query(&self.node, Some(user), Audience::Operator, caller, query, deadline).await?;
        Ok(Response::new(pb::QueryAsResponse { response, log_index, node_id }))
    }

    async fn execute_as(
        &self,
        request: Request<pb::ExecuteAsRequest>,
    ) -> Result<Response<pb::ExecuteAsResponse>, Status> {
        let time_max = long_deadline(&request).saturating_duration_since(Instant::now());
        let user = User::try_from(request.get_ref().user.clone());
        let user = user.map_err(|error| invalid_argument(error.to_string()))?;
        let change = OperatorChange::begin(&self.node, request_as(&request, &user)).await;
        let executed = self.sessions.execute_as(user, request.into_inner().request, time_max).await;
        let pb::ExecuteResponse { response, log_index, node_id, .. } = change.end_request(executed).await?;
        Ok(Response::new(pb::ExecuteAsResponse { response, log_index, node_id }))
    }

    type ReadLogStream = ResponseStream<pb::ReadLogResponse>;

    async fn read_log(&self, request: Request<pb::ReadLogRequest>) -> Result<Response<Self::ReadLogStream>, Status> {
        log::read(&self.node, LogIndex(request.get_ref().from_log_index)).map(Response::new)
    }

    async fn report_backup(
        &self,
        request: Request<pb::ReportBackupRequest>,
    ) -> Result<Response<pb::ReportBackupResponse>, Status> {
        log::report_backup(&self.node, request.get_ref()).map(Response::new)
    }

    type ReadBackupLogStream = ResponseStream<pb::ReadLogResponse>;

    async fn read_backup_log(
        &self,
        request: Request<pb::ReadBackupLogRequest>,
    ) -> Result<Response<Self::ReadBackupLogStream>, Status> {
        log::read_for_backup(self.node.clone(), request.get_ref()).map(Response::new)
    }

    async fn change_backup_store(
        &self,
        request: Request<pb::ChangeBackupStoreRequest>,
    ) -> Result<Response<pb::ChangeBackupStoreResponse>, Status> {
        use pb::change_backup_store_request::Change::{Accepted, Forgotten, Verified};
        let (verb, name, record) = match &request.get_ref().change {
            Some(Accepted(encoded)) => log::decode_store(encoded).map(|it| ("accept", it.name.clone(), Some(it)))?,
            Some(Verified(encoded)) => log::decode_store(encoded).map(|it| ("verify", it.name.clone(), Some(it)))?,
            Some(Forgotten(name)) => ("forget", name.clone(), None),
            None => return Err(Status::invalid_argument("the request names no change")),
        };
        let change = self.change(&request, format!("{verb} the backup in {name}")).await;
        let changed = self.node.images.change_backup_stores(|stores| match &record {
            Some(record) => {
                stores.amend(record);
                if request.get_ref().passed {
                    stores.record_pass(record, self.node.environment.clock.now_us());
                }
            }
            None => stores.forget(Some(&name)),
        });
        change.end(changed.await.map_err(refused)).await?;
        Ok(Response::new(pb::ChangeBackupStoreResponse {}))
    }

    async fn forget_backup(
        &self,
        request: Request<pb::ForgetBackupRequest>,
    ) -> Result<Response<pb::ForgetBackupResponse>, Status> {
        let change = self.change(&request, "forget the continuous backup").await;
        change.end(self.node.images.change_backup_stores(|stores| stores.forget(None)).await.map_err(refused)).await?;
        Ok(Response::new(pb::ForgetBackupResponse {}))
    }

    async fn list_changes(
        &self,
        _: Request<pb::ListChangesRequest>,
    ) -> Result<Response<pb::ListChangesResponse>, Status> {
        change_list::list(&self.node).await.map(Response::new).map_err(|error| Status::internal(error.to_string()))
    }

    async fn list_module_lines(
        &self,
        request: Request<pb::ListModuleLinesRequest>,
    ) -> Result<Response<pb::ListModuleLinesResponse>, Status> {
        Ok(Response::new(module_lines::list(&self.node, request.get_ref())))
    }

    async fn remove_node(
        &self,
        request: Request<pb::RemoveNodeRequest>,
    ) -> Result<Response<pb::RemoveNodeResponse>, Status> {
        let name = &request.get_ref().node_id;
        self.change_member(&request, name, format!("remove {name}"), Change::Remove).await?;
        Ok(Response::new(pb::RemoveNodeResponse {}))
    }

    async fn add_node(&self, request: Request<pb::AddNodeRequest>) -> Result<Response<pb::AddNodeResponse>, Status> {
        let node = request.get_ref().node.clone().ok_or_else(|| invalid_argument("node is missing"))?;
        if node.node_id.is_empty() || node.disk_id == 0 || node.peer_address.is_empty() {
            return Err(invalid_argument("node lacks its name, its disk or its peer address"));
        }
        self.add_member(&request, member(node)).await?;
        Ok(Response::new(pb::AddNodeResponse {}))
    }

    async fn promote_node(
        &self,
        request: Request<pb::PromoteNodeRequest>,
    ) -> Result<Response<pb::PromoteNodeResponse>, Status> {
        let name = &request.get_ref().node_id;
        self.change_member(&request, name, format!("give {name} a vote"), Change::Promote).await?;
        Ok(Response::new(pb::PromoteNodeResponse {}))
    }

    async fn transfer_primary(
        &self,
        request: Request<pb::TransferPrimaryRequest>,
    ) -> Result<Response<pb::TransferPrimaryResponse>, Status> {
        let name = &request.get_ref().node_id;
        self.transfer_role(&request, name).await?;
        Ok(Response::new(pb::TransferPrimaryResponse { primary_node_id: name.clone() }))
    }
}
