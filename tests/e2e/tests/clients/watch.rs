//! Prints how many seats are free, now and after each change.

use hall_client::{Cluster, Hall};

fn main() {
    let endpoints = std::env::args().nth(1).expect("endpoints");
    let mut cluster = Cluster::new(endpoints.split(','));
    if let Some(file) = std::env::var_os("SSL_CERT_FILE") {
        let authority = std::fs::read(file).expect("a file");
        cluster = cluster.with_authority(&authority).expect("certificates");
    }
    for free in Hall(cluster).watch_free() {
        println!("{}", free.expect("a result"));
    }
}
