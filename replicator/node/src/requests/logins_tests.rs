use replicator_environment::Environment;
use replicator_machine::Limits;

use super::*;
use crate::founding_tests;

#[tokio::test(flavor = "multi_thread")]
async fn login_belongs_to_its_user_until_the_log_out() {
    let dir = tempfile::tempdir().expect("a folder");
    let node = founding_tests::alone(dir.path(), Limits::default(), Environment::real()).await;
    let soon = || Instant::now() + Duration::from_secs(30);
    let [ann, bob] = ["ann", "bob"].map(|name| User::of_openid("https://id.example", name).expect("it is short"));
    let (hour, logins) = (Duration::from_hours(1), [1, 2, 3, 4].map(|number| LoginHash([number; 32])));
    for (login, user, lasts) in [(0, &ann, hour), (1, &ann, hour), (2, &bob, hour), (3, &bob, Duration::ZERO)] {
        node.requests.log_in(logins[login], user.clone(), lasts, soon()).await.expect("it serves");
    }
    let user_of = async |login: LoginHash| node.requests.user_of_login(&login, soon()).await.expect("it serves");
    let users = async || {
        [user_of(logins[0]).await, user_of(logins[1]).await, user_of(logins[2]).await, user_of(logins[3]).await]
    };
    assert_eq!(users().await, [Some(ann.clone()), Some(ann.clone()), Some(bob.clone()), None]);
    node.requests.log_out(LogOut::Login(logins[0]), soon()).await.expect("it serves");
    assert_eq!(users().await, [None, Some(ann.clone()), Some(bob.clone()), None]);
    node.requests.log_out(LogOut::AllOf(ann), soon()).await.expect("it serves");
    assert_eq!(users().await, [None, None, Some(bob), None]);
    assert_eq!(user_of(LoginHash([9; 32])).await, None);
}
