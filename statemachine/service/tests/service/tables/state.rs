//! Tests the database in the state that a swap hands over.

use serde_json::json;

use crate::tables::{Library, Machine, numbers};

#[test]
fn swap_changes_no_later_state() {
    let (mut kept, mut swapped) = (Machine::<Library>::new(), Machine::<Library>::new());
    let scripts = [
        format!("{} insert into book select i, 1, hex(randomblob(i % 40)) from n", numbers(500)),
        "insert into loan (book) select id from book order by random() limit 3".to_owned(),
        "delete from book where id % 3 = 0 and id not in (select book from loan)".to_owned(),
        "create index by_title on book (title); analyze".to_owned(),
        "insert into history values (random() || changes() || last_insert_rowid())".to_owned(),
    ];
    for script in &scripts {
        assert_eq!(kept.write(script).unwrap(), swapped.write(script).unwrap());
        assert!(kept.0.snapshot() == swapped.0.snapshot(), "{script}");
        swapped = swapped.swap().unwrap();
        assert!(kept.0.snapshot() == swapped.0.snapshot(), "swap after {script}");
    }
    assert_eq!(swapped.rows("select distinct since from loan"), json!([["2023-11-14 22:13:20"]]));
    assert_eq!(swapped.rows("pragma integrity_check"), json!([["ok"]]));
    assert_ne!(kept.write("select random()"), kept.write("select random()"));
}

#[test]
fn free_pages_are_used_again_after_a_swap() {
    let mut library = Machine::<Library>::new();
    let fill = format!("{} insert into big select zeroblob(200000) from n", numbers(5));
    library.write(&format!("create table big (a); {fill}; delete from big")).unwrap();
    let len = library.file().len();
    library = library.swap().unwrap();
    library.write(&fill).unwrap();
    assert_eq!((library.file().len(), library.rows("pragma integrity_check")), (len, json!([["ok"]])));
}

#[test]
fn state_has_no_trace_of_deleted_rows() {
    let mut library = Machine::<Library>::new();
    library.write("create index by_title on book (title)").unwrap();
    // In random order, rows move between pages.
    let title = "iif(i % 2, 'secret', 'public') || printf('%.*c', i % 90, 'x') || i";
    library.write(&format!("{} insert into book select random(), 1, {title} from n", numbers(2_000))).unwrap();
    library.write("delete from book where title like 'secret%'").unwrap();
    let file = library.file();
    let has = |word: &[u8]| file.windows(word.len()).any(|window| window == word);
    assert!(has(b"public") && !has(b"secret"));
    assert_eq!(library.swap::<Library>().unwrap().rows("pragma integrity_check"), json!([["ok"]]));
}
