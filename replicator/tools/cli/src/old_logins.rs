//! Plans the end of the old logins in a restore or recovery, and tells the operator which logins may remain.

use std::fmt::Display;

use replicator_environment::Environment;
use replicator_machine::{Machine, description::word};
use replicator_offline::AccountReset;

use crate::output;

/// The major and minor version of the first SDK that tells a module the lineage of a session.
const LINEAGE_SDK: (u64, u64) = (0, 9);
const BY_HAND: &str = "`replicator logout account:NAME` ends the logins of one account. In a service with tables, \
    `replicator sql --write \"delete from rsm_logins; update rsm_accounts set codes = null\"` ends all logins and \
    one-time codes";

/// The next step after a restore of a service that has accounts, and an SDK older than [`LINEAGE_SDK`].
const OLD_SERVICE: &str = "before people sign up, rebuild the service with this program, and activate it: a build of 0.8 \
    or older may give a lost account's user, such as `account:Ann`, to another person. Without tables, the rebuild doesn't \
    prevent that, and used one-time codes are valid again until they expire";
/// The next step after a restore of any other module whose SDK is unknown, or older than [`LINEAGE_SDK`].
const OLD_MODULE: &str = "if the module keeps logins or keys of devices itself, those that were ended since this state are \
    valid again: end them again. It was built without the SDK of 0.9 or later, so it may not notice the new lineage";

/// What a new lineage does about the logins in the state that it takes over.
pub(crate) struct OldLogins {
    pub(crate) reset: AccountReset,
    /// True if the module may be unable to notice a new lineage.
    has_old_sdk: bool,
}

impl OldLogins {
    /// Plans the reset of the service's accounts, for a new lineage that takes over the state of `machine`.
    pub(crate) fn plan(machine: &mut Machine) -> Self {
        let has_old_sdk = !sdk_tells_lineage(&machine.stats().module_description);
        Self { reset: AccountReset::plan(machine, u64::from_le_bytes(Environment::real().random())), has_old_sdk }
    }

    /// Returns a failed plan, for a state that can't be loaded because of `error`.
    pub(crate) fn unplanned(error: impl Display) -> Self {
        Self { reset: AccountReset { failure: Some(error.to_string()), ..AccountReset::default() }, has_old_sdk: false }
    }

    /// Describes the consequences of a failed reset, which the operator must accept. `None` if the reset succeeds.
    pub(crate) fn describe_failure(&self) -> Option<String> {
        let why = output::escape(self.reset.failure.as_ref()?);
        Some(format!(
            "if the module has accounts, old logins may stay valid, and numbers of users may be given twice: {why}"
        ))
    }

    /// Returns the item about logins in the list of next steps, if there is anything to say.
    pub(crate) fn next_step(&self) -> Option<String> {
        let AccountReset { has_accounts, logins, failure, .. } = &self.reset;
        let ended = match failure {
            Some(_) => Some(format!("if the module has accounts, end their old logins by hand: {BY_HAND}")),
            None => (*logins > 0)
                .then(|| format!("the service's users log in again: all logins to its accounts have ended ({logins})")),
        };
        let old_sdk = self.has_old_sdk.then_some(if *has_accounts { OLD_SERVICE } else { OLD_MODULE });
        let parts: Vec<&str> = ended.as_deref().into_iter().chain(old_sdk).collect();
        (!parts.is_empty()).then(|| parts.join("; "))
    }

    /// Like [`Self::next_step`], for a continued recovery, whose plan is no longer known.
    pub(crate) fn next_step_without_plan() -> String {
        format!("if the first run of this command has warned of old logins, end them by hand: {BY_HAND}")
    }
}

/// Whether the `sdk=` in a module's `description` is [`LINEAGE_SDK`] or later.
fn sdk_tells_lineage(description: &str) -> bool {
    let mut numbers = word(description, "sdk").unwrap_or_default().split('.').map(|number| number.parse().ok());
    numbers.next().flatten().zip(numbers.next().flatten()).is_some_and(|version| version >= LINEAGE_SDK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operator_learns_what_an_old_module_cannot_reset() {
        let step = |has_accounts, logins, has_old_sdk| {
            let reset = AccountReset { has_accounts, logins, ..AccountReset::default() };
            OldLogins { reset, has_old_sdk }.next_step().unwrap_or_default()
        };
        for logins in [0, 2] {
            assert!(step(true, logins, true).contains(OLD_SERVICE));
            assert!(!step(true, logins, false).contains(OLD_SERVICE));
        }
        assert!(step(true, 2, true).contains("have ended (2)"));
        assert_eq!([step(false, 0, true), step(false, 0, false)], [OLD_MODULE, ""]);
    }

    #[test]
    fn only_a_known_sdk_from_0_9_on_tells_the_lineage() {
        let descriptions = ["app=a", "sdk=none", "app=a sdk=0.8.0", "app=a sdk=0.9.0", "sdk=0.10.1", "sdk=1.0.0"];
        assert_eq!(descriptions.map(sdk_tells_lineage), [false, false, false, true, true, true]);
    }
}
