//! Sends bytes to the service `album`, and checks each way by which they come back.

use album_client::{Album, Cluster, Error, Event, Page, TooShort, Uploaded};
use serde_json::json;

fn main() {
    let album = Album(Cluster::new(std::env::args().skip(1)));
    let mut events = album.0.subscribe("uploads", None).expect("a subscription");
    let small = vec![251, 255];
    album.upload(small.clone()).expect("an upload");
    assert_eq!(events.next::<Event>().expect("an event"), Event::Uploaded(Uploaded { head: small.clone() }));
    assert_eq!(album.watch_picture().next().expect("no end").expect("a result"), small);

    let refused = album.upload(vec![255]);
    assert!(matches!(&refused, Err(Error::Refused(TooShort { picture })) if *picture == [255]), "{refused:?}");

    let page = Page {
        cover: Some(small.clone()),
        photos: vec![small.clone(), Vec::new()],
        stamps: [("first".to_owned(), small.clone())].into(),
        notes: vec![json!({ "kind": "text", "data": "AAAA" }), json!({ "kind": "file", "data": small })],
        labels: vec![json!("AAAA"), json!(small)],
    };
    assert_eq!(album.echo(page.clone()).expect("a page"), page);

    let picture: Vec<u8> = (0..700_000).map(|at| (at * 7) as u8).collect();
    album.upload(picture.clone()).expect("an upload");
    assert!(album.picture().expect("a picture") == picture);
}
