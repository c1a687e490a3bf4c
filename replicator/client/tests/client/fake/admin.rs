//! The fake node's `AdminService`, which only lists members.

use replicator_client::proto::{self as pb, admin_service_server as server};
use tonic::{Request, Response, Status, Streaming};

use super::node::Node;

#[tonic::async_trait]
impl server::AdminService for Node {
    async fn status(&self, _: Request<pb::StatusRequest>) -> Result<Response<pb::StatusResponse>, Status> {
        let mut state = self.state();
        state.statuses += 1;
        let members = state.members.clone();
        Ok(Response::new(pb::StatusResponse { node_id: format!("n{}", self.name), members, ..Default::default() }))
    }

    async fn list_connections(
        &self,
        _: Request<pb::ListConnectionsRequest>,
    ) -> Result<Response<pb::ListConnectionsResponse>, Status> {
        Err(Status::unimplemented("the fake knows nobody"))
    }

    async fn list_metrics(
        &self,
        _: Request<pb::ListMetricsRequest>,
    ) -> Result<Response<pb::ListMetricsResponse>, Status> {
        Err(Status::unimplemented("the fake measures nothing"))
    }

    async fn upload_module(
        &self,
        _: Request<Streaming<pb::UploadModuleRequest>>,
    ) -> Result<Response<pb::UploadModuleResponse>, Status> {
        Err(Status::unimplemented("the fake has no modules"))
    }

    async fn query_as(&self, _: Request<pb::QueryAsRequest>) -> Result<Response<pb::QueryAsResponse>, Status> {
        Err(Status::unimplemented("the fake has no modules"))
    }

    async fn execute_as(&self, _: Request<pb::ExecuteAsRequest>) -> Result<Response<pb::ExecuteAsResponse>, Status> {
        Err(Status::unimplemented("the fake has no modules"))
    }

    async fn list_modules(
        &self,
        _: Request<pb::ListModulesRequest>,
    ) -> Result<Response<pb::ListModulesResponse>, Status> {
        Err(Status::unimplemented("the fake has no modules"))
    }

    async fn activate_module(
        &self,
        _: Request<pb::ActivateModuleRequest>,
    ) -> Result<Response<pb::ActivateModuleResponse>, Status> {
        Err(Status::unimplemented("the fake has no modules"))
    }

    async fn rollback_module(
        &self,
        _: Request<pb::RollbackModuleRequest>,
    ) -> Result<Response<pb::ActivateModuleResponse>, Status> {
        Err(Status::unimplemented("the fake has no modules"))
    }

    type DownloadModuleStream = tokio_stream::Empty<Result<pb::DownloadModuleResponse, Status>>;

    async fn download_module(
        &self,
        _: Request<pb::DownloadModuleRequest>,
    ) -> Result<Response<Self::DownloadModuleStream>, Status> {
        Err(Status::unimplemented("the fake has no modules"))
    }

    async fn remove_module(
        &self,
        _: Request<pb::RemoveModuleRequest>,
    ) -> Result<Response<pb::RemoveModuleResponse>, Status> {
        Err(Status::unimplemented("the fake has no modules"))
    }

    async fn upgrade_engine(
        &self,
        _: Request<pb::UpgradeEngineRequest>,
    ) -> Result<Response<pb::UpgradeEngineResponse>, Status> {
        Err(Status::unimplemented("the fake has no engine"))
    }

    async fn hold_upgrade(
        &self,
        _: Request<pb::HoldUpgradeRequest>,
    ) -> Result<Response<pb::HoldUpgradeResponse>, Status> {
        Err(Status::unimplemented("the fake has no feature level"))
    }

    async fn list_limits(&self, _: Request<pb::ListLimitsRequest>) -> Result<Response<pb::ListLimitsResponse>, Status> {
        Err(Status::unimplemented("the fake has no limits"))
    }

    async fn set_limits(&self, _: Request<pb::SetLimitsRequest>) -> Result<Response<pb::SetLimitsResponse>, Status> {
        Err(Status::unimplemented("the fake has no limits"))
    }

    async fn get_app_config(
        &self,
        _: Request<pb::GetAppConfigRequest>,
    ) -> Result<Response<pb::GetAppConfigResponse>, Status> {
        Err(Status::unimplemented("the fake has no configuration"))
    }

    async fn set_app_config(
        &self,
        _: Request<pb::SetAppConfigRequest>,
    ) -> Result<Response<pb::SetAppConfigResponse>, Status> {
        Err(Status::unimplemented("the fake has no configuration"))
    }

    async fn erase(&self, _: Request<pb::EraseRequest>) -> Result<Response<pb::EraseResponse>, Status> {
        Err(Status::unimplemented("the fake has no state"))
    }

    async fn bootstrap(&self, _: Request<pb::BootstrapRequest>) -> Result<Response<pb::BootstrapResponse>, Status> {
        Err(Status::unimplemented("the fake needs no bootstrap"))
    }

    type SaveSnapshotStream = tokio_stream::Empty<Result<pb::SaveSnapshotResponse, Status>>;

    async fn save_snapshot(
        &self,
        _: Request<pb::SaveSnapshotRequest>,
    ) -> Result<Response<Self::SaveSnapshotStream>, Status> {
        Err(Status::unimplemented("the fake has no state to save"))
    }

    type ReadLogStream = tokio_stream::Empty<Result<pb::ReadLogResponse, Status>>;

    async fn read_log(&self, _: Request<pb::ReadLogRequest>) -> Result<Response<Self::ReadLogStream>, Status> {
        Err(Status::unimplemented("the fake has no log"))
    }

    async fn list_changes(
        &self,
        _: Request<pb::ListChangesRequest>,
    ) -> Result<Response<pb::ListChangesResponse>, Status> {
        Err(Status::unimplemented("the fake never changes"))
    }

    async fn list_module_lines(
        &self,
        _: Request<pb::ListModuleLinesRequest>,
    ) -> Result<Response<pb::ListModuleLinesResponse>, Status> {
        Err(Status::unimplemented("the fake has no module"))
    }

    async fn remove_node(&self, _: Request<pb::RemoveNodeRequest>) -> Result<Response<pb::RemoveNodeResponse>, Status> {
        Err(Status::unimplemented("the fake keeps its members"))
    }

    async fn promote_node(
        &self,
        _: Request<pb::PromoteNodeRequest>,
    ) -> Result<Response<pb::PromoteNodeResponse>, Status> {
        Err(Status::unimplemented("the fake keeps its members"))
    }

    async fn end_logins(&self, _: Request<pb::EndLoginsRequest>) -> Result<Response<pb::EndLoginsResponse>, Status> {
        Err(Status::unimplemented("the fake has no logins"))
    }

    async fn list_fetches(
        &self,
        _: Request<pb::ListFetchesRequest>,
    ) -> Result<Response<pb::ListFetchesResponse>, Status> {
        Err(Status::unimplemented("the fake sends no requests"))
    }

    async fn give_up_fetch(
        &self,
        _: Request<pb::GiveUpFetchRequest>,
    ) -> Result<Response<pb::GiveUpFetchResponse>, Status> {
        Err(Status::unimplemented("the fake sends no requests"))
    }

    async fn release_fetches(
        &self,
        _: Request<pb::ReleaseFetchesRequest>,
    ) -> Result<Response<pb::ReleaseFetchesResponse>, Status> {
        Err(Status::unimplemented("the fake sends no requests"))
    }

    async fn report_backup(
        &self,
        _: Request<pb::ReportBackupRequest>,
    ) -> Result<Response<pb::ReportBackupResponse>, Status> {
        Err(Status::unimplemented("the fake has no backup"))
    }

    type ReadBackupLogStream = Self::ReadLogStream;

    async fn read_backup_log(
        &self,
        _: Request<pb::ReadBackupLogRequest>,
    ) -> Result<Response<Self::ReadBackupLogStream>, Status> {
        Err(Status::unimplemented("the fake has no backup"))
    }

    async fn change_backup_store(
        &self,
        _: Request<pb::ChangeBackupStoreRequest>,
    ) -> Result<Response<pb::ChangeBackupStoreResponse>, Status> {
        Err(Status::unimplemented("the fake has no backup"))
    }

    async fn forget_backup(
        &self,
        _: Request<pb::ForgetBackupRequest>,
    ) -> Result<Response<pb::ForgetBackupResponse>, Status> {
        Err(Status::unimplemented("the fake has no backup"))
    }

    async fn add_node(&self, _: Request<pb::AddNodeRequest>) -> Result<Response<pb::AddNodeResponse>, Status> {
        Err(Status::unimplemented("the fake keeps its members"))
    }

    async fn transfer_primary(
        &self,
        _: Request<pb::TransferPrimaryRequest>,
    ) -> Result<Response<pb::TransferPrimaryResponse>, Status> {
        Err(Status::unimplemented("the fake has no primary"))
    }

    async fn take_snapshot(
        &self,
        _: Request<pb::TakeSnapshotRequest>,
    ) -> Result<Response<pb::TakeSnapshotResponse>, Status> {
        Err(Status::unimplemented("the fake has no state"))
    }
}
