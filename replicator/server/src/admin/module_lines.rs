//! Implements `ListModuleLines`, which returns the module's latest log lines and faults on this node.

use replicator_node::{KeptLines, LineLevel, LineSource, ModuleLine, Node};
use replicator_proto::replicator::v1 as pb;
use replicator_types::User;
use statemachine_wire::http::USER_PREFIX;

pub(super) fn list(node: &Node, request: &pb::ListModuleLinesRequest) -> pb::ListModuleLinesResponse {
    let start_id = node.start_id();
    let known = if request.start_id == start_id { request.count } else { 0 };
    let KeptLines { lines, count, has_evicted } = node.module_log().lines_after(known);
    let lines = lines.iter().map(|line| message(line)).collect();
    pb::ListModuleLinesResponse { lines, start_id, count, has_dropped: has_evicted }
}

fn message(line: &ModuleLine) -> pb::ModuleLine {
    let LineSource { time_us, index, method, user, fault } = &*line.source;
    let user = user.as_ref().map_or("", User::as_str);
    let level = match line.level {
        LineLevel::Debug => pb::LineLevel::Debug,
        LineLevel::Info => pb::LineLevel::Info,
        LineLevel::Warning => pb::LineLevel::Warning,
        LineLevel::Error => pb::LineLevel::Error,
        LineLevel::Fault => pb::LineLevel::Fault,
    };
    pb::ModuleLine {
        time_us: *time_us,
        log_index: index.0,
        ordinal: line.ordinal,
        level: level.into(),
        method: method.clone().unwrap_or_default(),
        user: caller_of(user),
        fault_id: fault.map(|id| id.to_string()).unwrap_or_default(),
        text: line.text.to_string(),
    }
}

/// Returns the user as the service sees it. Nodes call routes as `route:USER`, and the login method as `claims:…`.
fn caller_of(user: &str) -> String {
    let user = user.strip_prefix(USER_PREFIX).unwrap_or(user);
    user.strip_prefix("claims:").map_or_else(|| user.to_owned(), |name| format!("openid:{name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_and_the_login_method_show_the_callers_usual_name() {
        let ann = User::of_openid("https://id.example", "ann").unwrap();
        for user in [ann.as_str(), ann.as_claims().as_str(), format!("{USER_PREFIX}{}", ann.as_str()).as_str()] {
            assert_eq!(caller_of(user), ann.as_str());
        }
    }
}
