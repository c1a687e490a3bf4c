use serde_json::json;

use super::*;
use crate::export::{RowFormat, RowWriter};

fn table() -> Table {
    let column = |name, kind| json!({ "name": name, "type": kind, "not_null": name == "tag", "default": null });
    let columns = [
        ("id", "INTEGER"),
        ("first_name", "varchar(20)"),
        ("price", "REAL"),
        ("total", "decimal(10,2)"),
        ("born", "DATE"),
        ("photo", "BLOB"),
        ("extra", ""),
        ("tag", "TEXT"),
    ];
    let mut columns = columns.map(|(name, kind)| column(name, kind)).to_vec();
    columns.push(json!({ "name": "stock", "type": "INT", "not_null": true, "default": "5" }));
    serde_json::from_value(json!({ "name": "t", "sql": "", "indexes": [], "columns": columns })).unwrap()
}

fn read_with(file: impl AsRef<[u8]>, options: &CsvOptions) -> Result<Value, String> {
    let rows = super::read(file.as_ref(), &table(), options).map_err(|error| format!("{error:#}"))?;
    Ok(serde_json::Deserializer::from_slice(&rows.values).into_iter::<Value>().map(Result::unwrap).collect())
}

fn parse(flags: &str) -> CsvOptions {
    let command = CsvOptions::augment_args(clap::Command::new("import").no_binary_name(true));
    clap::FromArgMatches::from_arg_matches(&command.get_matches_from(flags.replace('\'', "").split(' '))).unwrap()
}

fn read(file: impl AsRef<[u8]>) -> Result<Value, String> {
    read_with(file, &CsvOptions::default())
}

#[test]
fn each_way_of_saving_gives_the_same_rows() {
    let expected = Ok(json!([[1, "Zoë, B", 1234.5], [2, "007", 1.234]]));
    let plain = "id,first_name,price\n1,\"Zoë, B\",1234.5\n2,007,1.234";
    for file in [
        plain,
        "\u{feff}ID, First Name, Price,\r\n1, \"Zoë, B\" ,\"1,234.5\",\r\n  \r\n2.0, 007 ,1.234,\r\n,,,\r\n",
        "\u{feff}\"Prices\" of 2026\rId;Export 7\r\rid;first_name;price\r1;Zoë, B;1.234,5\r2;'007;1,234\r",
        "\u{feff}id\tfirst-name\tprice\n1\tZoë, B\t1\u{a0}234,50\n2\t=\"007\"\t1234E-3\n",
        "sep=:\nid:first_name:price\n1:Zoë, B:1234.5\n2:007:1.234\n",
    ] {
        assert_eq!(read(file), expected, "{file}");
    }
    let utf16 = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    assert_eq!(read(utf16(&format!("\u{feff}{plain}"))), expected);
    assert!(read(utf16(plain)).unwrap_err().contains("UTF-16 without a byte order mark"));
    assert_eq!(read_with(utf16(plain), &parse("--encoding utf-16le")), expected);
    let latin1 = Vec::from_iter(plain.chars().map(|c| u8::try_from(c).unwrap()));
    assert!(read(&latin1).unwrap_err().starts_with("line 2 isn't UTF-8"));
    for label in ["windows-1252", "CP1252", "latin1", "ISO-8859-1"] {
        assert_eq!(read_with(&latin1, &parse(&format!("--encoding {label}"))), expected, "{label}");
    }
}

#[test]
fn encoding_applies_only_to_a_file_that_is_not_in_unicode() {
    let options = parse("--encoding windows-1257");
    for (file, is_unicode) in [(&b"tag\nR\xeega"[..], false), ("tag\nRīga".as_bytes(), true)] {
        assert_eq!(read_with(file, &options), Ok(json!([["Rīga"]])));
        let remarks = super::read(file, &table(), &options).unwrap().remarks;
        assert_eq!(remarks.iter().any(|remark| remark.contains("--encoding doesn't apply")), is_unicode);
    }
    assert!(read_with(b"tag\n\x82", &parse("--encoding shift_jis")).unwrap_err().starts_with("line 2 isn't Shift_JIS"));
    // These bytes are valid UTF-8 too.
    assert_eq!(read_with(b"tag\n\xd1\xa7", &parse("--encoding gbk")), Ok(json!([["学"]])));
    assert!(parse_encoding("cp850").is_err());
}

#[test]
fn options_settle_what_a_file_leaves_open() {
    let file = b"first_name\tprice\tnote\ncr\xe8me \x80\x9f\t1,234\tx\n";
    let mut options = CsvOptions::default();
    assert!(read_with(file, &options).unwrap_err().contains("--encoding windows-1252"));
    options.encoding = parse_encoding("windows-1252").ok();
    assert!(read_with(file, &options).unwrap_err().contains("--skip-column \"note\""));
    options.skip_column = vec!["Note".into()];
    assert!(read_with(file, &options).unwrap_err().contains("can mean 1234 or 1.234: give --decimal"));
    options.decimal = Some(DecimalMark::Point);
    assert_eq!(read_with(file, &options), Ok(json!([["crème €Ÿ", 1234]])));
}

#[test]
fn decimal_mark_comes_from_the_numbers_then_the_separator() {
    assert_eq!(read("price;total\n1.234;1.234\n1;0,5"), Ok(json!([[1234, 1234], [1, 0.5]])));
    assert_eq!(read("id,price\n1.000,\"0,5\""), Ok(json!([[1000, 0.5]])));
    assert_eq!(read("price;id\n'-1.234,5;'-3"), Ok(json!([[-1234.5, -3]])), "guarded against formulas");
    assert_eq!(read("id;price\r\n\"=\"\"1.5\"\"\";\"1,234\""), Ok(json!([[1.5, 1.234]])), "an export");
    assert_eq!(read("id,price\r\n=\"\"&\"1.234.567\",1.234"), Ok(json!([["1.234.567", 1.234]])), "an export");
    assert_eq!(read("id;price\n1;'-12,50\n2;'-1.250"), Ok(json!([[1, -12.5], [2, -1250]])));
    assert_eq!(read("id;price\n1;=\"12,50\"\n2;=\"1.250\""), Ok(json!([[1, 12.5], [2, 1250]])), "marked as text");
    assert_eq!(read("id;price\ntrue;1,234"), Ok(json!([[1, 1.234]])));
}

#[test]
fn bad_row_is_named_by_its_line() {
    for (file, expected) in [
        ("id,first_name\r1,\"a\r\nb\"\r\rx,c", "line 5: column id: \"x\" is no number"),
        ("id,price\n1.000,1", "line 2: column id: \"1.000\" can mean"),
        ("id;price\n1;1.234", "line 2: column price: \"1.234\" can mean"),
        ("id;price\n1;0,5\n2;0.5", "line 3: column price: \"0.5\" doesn't fit the decimal comma"),
        ("id;price\n'-1.000;1", "line 2: column id: \"'-1.000\" can mean"),
        ("id,price\r\n'1.234.567,1.234", "line 2: column price: \"1.234\" can mean"),
        ("price,id\r\n1.234,1\r\n'+49.171.123,2", "line 2: column price: \"1.234\" can mean"),
        ("total,price\n\"1,5\",1.234", "line 2: column price: \"1.234\" can mean"),
        ("total,price\r\n+49.171.123,1.234", "line 2: column price: \"1.234\" can mean"),
        ("total,price\r\n\"1,5\",'-1.234", "line 2: column price: \"'-1.234\" can mean"),
        ("price;total\n1.234;1.234\n0.5;0,5", "line 3: column total: \"0,5\" doesn't fit the decimal point"),
        ("total,price\n192.168.100.200,1.5", "line 2: column price: \"1.5\" doesn't fit the decimal comma"),
        ("id;price\n1;=\"12.50\"\n2;=\"1,250\"", "can mean 1250 or 1.250"),
        ("id;price\n1;'1,250\n2;'1,234.50", "can mean 1250 or 1.250"),
        ("id\n1.5", "no whole number"),
        ("id\n9223372036854775808", "64 bits"),
        ("id\n1.23457E+11", "lost digits"),
        ("price\n1e999", "too large"),
        ("born\n01/02/2024", "2026-12-31"),
        ("born\n45322", "number of a day"),
        ("photo\nabc", "hexadecimal"),
        ("id,price\n1,0,5", "line 2: field 3, \"5\", has no name"),
        ("id,price\n1", "line 2: it has 1 field, and the header 2"),
        ("id,tag\n1,\"a\n2,b\n", "line 2: a quote is never closed"),
        ("id,tag\n1,\"a\n2,\"b\"\n", "line 2: a quoted field goes on"),
        ("id,tag\n1,a\nid,tag,price\n2,b,3", "line 3: field 3"),
        ("id\n1\n2\nid,tag\n3,a", "give --header-line 4"),
        ("id,note\n1,x\n\nid,tag\n3,a", "give --header-line 4"),
        ("id;note\n\n1;x\nid,tag\n3,a", "give --header-line 4"),
        ("1,a\n2,b\nid,tag\n3,c", "line 1 seems to be a row, but the header is in line 3"),
        ("ann\nbob\ntag\nzoe", "line 2 seems to be a row"),
        ("NULL,a\nid,tag\n3,c", "line 1 seems to be a row"),
        ("1,a,,\nid,tag,price,total\n3,c,,", "line 1 seems to be a row"),
        ("no,note\n1,x\nid,tag\n3,a", "line 2 seems to be a row"),
        ("id,ID\n1,2", "twice"),
        ("1,2\n3,4", "no header with names of the columns of t: id, "),
    ] {
        let error = read(file).unwrap_err();
        assert!(error.contains(expected), "{file:?}: {error}");
    }
}

#[test]
fn empty_field_is_null_unless_the_column_requires_a_value() {
    let file = "id,first_name,tag,stock\n1,,,\n\"\",\"\",x,3";
    assert_eq!(read(file), Ok(json!([[1, null, "", null], [null, "", "x", 3]])));
    let rows = super::read(file.as_bytes(), &table(), &CsvOptions::default()).unwrap();
    assert!(rows.insert.ends_with("\"stock\") values (?, ?, ?, coalesce(?, (5)))"), "{}", rows.insert);
    assert_eq!(read("\"id\",\"first_name\"\n\"1\",\"\""), Ok(json!([[1, null]])));
    let mut with_default = table();
    with_default.columns.iter_mut().for_each(|column| column.default = Some("'none'".to_owned()));
    let tag = with_default.columns.iter().find(|column| column.name == "tag").unwrap();
    let dialect = Dialect { removals: vec![Removal::EmptyTexts], quotes_all: true, ..Dialect::default() };
    let empty = Field { text: "".into(), is_quoted: true };
    assert_eq!(ColumnReader::new(tag, &CsvOptions::default()).read(&empty, &dialect).unwrap(), "");
    assert_eq!(read("first_name\n'Tis; 1,5\0\n"), Ok(json!([["'Tis; 1,5\0"]])));
}

#[test]
fn export_is_imported_unchanged() {
    let columns = ["id", "first_name", "price", "born", "extra"].map(String::from);
    let types = ["integer", "text", "real", "date", ""].map(|it| Some(it.to_owned()));
    let texts = ["", " a ", "007", "=1+1", "'a", "''", "=\"7\"", "a,\"b\";\r\nc", "\t", "1,5", "-"];
    let mut rows: Vec<_> = texts.iter().map(|text| json!([i64::MIN, text, 1.234, "2024-01-31", text])).collect();
    rows.extend([json!([1, null, -1.5e300, null, 1.5]), json!([2, "x", null, 1_700_000_000, i64::MAX])]);
    for has_semicolons in [false, true] {
        let (writer, mut file) =
            (RowWriter { format: RowFormat::Csv, has_semicolons, names_collection: false }, Vec::new());
        writer
            .write_table("", &columns, &types, rows.iter().map(|row| Ok(row.as_array().unwrap().clone())), &mut file)
            .unwrap();
        assert_eq!(read(file), Ok(json!(rows)));
    }
}

#[test]
fn copy_of_postgresql_keeps_its_values() {
    let file = "id,first_name,price,born,photo\nt, a ,-Infinity,2026-12-27 00:30:00.25+01,\\x00ff\n,,,,\nf,'007,1.234,2026-12-27 20:00:00+05:30,\n";
    let first = json!([1, " a ", { "real": "-inf" }, "2026-12-26 23:30:00.25", { "blob": "00ff" }]);
    assert_eq!(
        read(file),
        Ok(json!([first, [null, null, null, null, null], [0, "'007", 1.234, "2026-12-27 20:00:00+05:30", null]]))
    );
}

#[test]
fn doubtful_date_or_null_is_refused_with_the_flag_that_helps() {
    let date_format = vec!["%Y%m%d".into(), "%Y-%d-%m".into()];
    let options =
        CsvOptions { null: Some("\\N".into()), date_format, date_column: vec!["tag".into()], ..CsvOptions::default() };
    for (file, flag, value) in [
        ("born\n20261227", "--date-format", json!("2026-12-27")),
        ("born\n2026-31-12", "--date-format", json!("2026-12-31")),
        ("tag\n2026-12-27 8:05:00 UTC", "--date-column", json!("2026-12-27 08:05:00")),
        ("first_name\n\\N", "--null '\\N'", json!(null)),
        ("id\n\\N", "--null '\\N'", json!(null)),
    ] {
        assert!(read(file).is_err_and(|error| error.starts_with("line 2") && error.contains(flag)), "{file}");
        assert_eq!(read_with(file, &options), Ok(json!([[value]])));
    }
}

#[test]
fn printed_flags_select_the_same_dialect() {
    for (file, flags) in [
        ("id,tag\n1, a", "--separator ',' --header-line 1 --decimal point --remove empty-rows"),
        ("id,price\n,\n2.000,\"1,5\"", "--separator ',' --header-line 1 --decimal comma --remove nothing"),
        ("\ntag; price\n a; 1,234", "--separator ';' --header-line 2 --decimal comma --remove spaces,empty-rows"),
        ("\u{feff}tag\tid\n'007\t1", "--separator tab --header-line 1 --decimal point --remove marks,empty-rows"),
        ("tag\na,b", "--header-line 1 --decimal point --remove empty-rows"),
    ] {
        let remarks = super::read(file.as_bytes(), &table(), &CsvOptions::default()).unwrap().remarks;
        assert_eq!(remarks[0], format!("read as {flags}"));
        assert_eq!(read_with(file, &parse(flags)), read(file));
    }
}

#[test]
fn line_ends_and_separators_change_no_text() {
    for (separator, end) in [(",", "\n"), (",", "\r\n"), (";", "\n"), ("\t", "\r")] {
        let file = "tag,first_name,extra\n a ,=\"7\",'4711\nTotal,'007,\"\"".replace(',', separator).replace('\n', end);
        assert_eq!(read(&file), Ok(json!([[" a ", "=\"7\"", "'4711"], ["Total", "'007", ""]])));
        assert_eq!(read_with(&file, &parse("--format csv")), Ok(json!([["a", "7", "4711"], ["Total", "007", ""]])));
    }
}

#[test]
fn blob_may_have_a_prefix() {
    assert_eq!(read("photo\n0x151C\n\\x151c\n151C"), Ok(json!(vec![[json!({ "blob": "151c" })]; 3])));
}

#[test]
fn each_doubt_is_named() {
    let remarks = |file: &str, options| super::read(file.as_bytes(), &table(), &options).unwrap().remarks[1..].concat();
    for (file, expected) in [
        ("first_name,price\r\n,\r\na,1\r\n", "such as line 2, are left out"),
        ("first_name,price\r\n\"'007\",1\r\n", "line 2: column first_name: \"'007\" stays a text; see --remove marks"),
        ("first_name;price\na; 1\n b;1\n", "line 3: column first_name: \" b\" stays a text; see --remove spaces"),
        ("extra\r\n'4711", "see --remove marks,empty-rows"),
        ("tag\nNA", "see --null"),
        ("tag,price\na,1\nTotal,1\n", "line 3 is imported as a row, but may hold totals"),
    ] {
        assert!(remarks(file, CsvOptions::default()).contains(expected), "{file}");
    }
    assert_eq!(remarks("\u{feff}first_name;price\r\n'007;1.234,5\r\n\r\n", CsvOptions::default()), "");
    let options = CsvOptions { date_format: vec!["%d.%m.%y".into()], ..CsvOptions::default() };
    assert!(remarks("born\n31.12.65", options).contains("1969 to 2068"));
    assert_eq!(remarks("tag\tid\n a\t\\N", CsvOptions { null: Some("\\N".into()), ..CsvOptions::default() }), "");
    let as_is = CsvOptions { as_is: vec!["price".into()], ..CsvOptions::default() };
    assert_eq!(read_with("price,id\n12.50,\"1,250\"", &as_is), Ok(json!([["12.50", 1250]])));
    assert_eq!(read_with("price;total\n52.52;1,5", &as_is), Ok(json!([["52.52", 1.5]])));
    assert!(remarks("price;id\n12,50;1", as_is).contains("\"12,50\" stays a text"));
}

#[test]
fn infinity_of_sqlite3_is_read() {
    assert_eq!(read("price\r\nInf\r\n-9.0e+999"), Ok(json!([[{ "real": "inf" }], [{ "real": "-inf" }]])));
}

#[test]
fn text_that_names_the_columns_is_no_header() {
    assert_eq!(read("id;tag\n1;x,id,tag,y"), Ok(json!([[1, "x,id,tag,y"]])));
}

#[test]
fn texts_without_letters_are_kept() {
    assert_eq!(read("\"first name\"\nann\n\"\"\n"), Ok(json!([["ann"], [""]])));
    assert_eq!(read("tag\nx\n \ny\n"), Ok(json!([["x"], [" "], ["y"]])));
}

#[test]
fn line_of_spaces_is_a_row_only_for_texts() {
    let declared = CsvOptions { format: Some(RowFormat::PlainCsv), ..CsvOptions::default() };
    for options in [CsvOptions::default(), declared] {
        assert_eq!(read_with("id\n1\n \n2\n", &options), Ok(json!([[1], [2]])));
        assert_eq!(read_with("id,tag\n1,a\n , \n", &options), Ok(json!([[1, "a"]])));
    }
}

#[test]
fn titles_above_the_header_are_skipped() {
    for title in
        ["Price", "Price,,\n,,", "Exported by,Ann", "Shop,Spring,2026", "Tag,all\n", "Born,2026-12-31\nAccount,DE1\n"]
    {
        assert_eq!(read(format!("{title}\nid,tag,price\n1,a,2")), Ok(json!([[1, "a", 2]])), "{title}");
    }
    assert_eq!(read("Report\n\ntag\na"), Ok(json!([["a"]])));
    let (file, options) =
        (b"Tag,Ann\nShop,Oslo\ntag,first_name\na,b", CsvOptions { header_line: Some(3), ..CsvOptions::default() });
    assert!(read(file).unwrap_err().contains("give --header-line 3"));
    assert_eq!(read_with(file, &options), Ok(json!([["a", "b"]])));
    let remarks = super::read(file, &table(), &options).unwrap().remarks;
    assert_eq!(remarks[1..], ["left out: 2 lines above the header, beginning with \"Tag\""]);
}

#[test]
fn empty_text_in_quotes_is_null_only_where_every_text_is_quoted() {
    for (file, value) in [
        ("\"first name\"\n\"\"\n\"Zoë\"\n\"O'Hara\"\n", json!("")), // sqlite3
        ("\"first_name\",\"id\"\n\"\",\"1\"\n,\"2\"\n", json!("")),
        ("\"first name\"\n\"\"\n\"Ann\"\n", json!(null)),
        ("\"first_name\",\"id\"\n\"\",1\n", json!(null)),
    ] {
        assert_eq!(read_with(file, &parse("--remove nothing")).unwrap()[0][0], "", "{file}");
        assert_eq!(read(file).unwrap()[0][0], value, "{file}");
        let remarks = super::read(file.as_bytes(), &table(), &CsvOptions::default()).unwrap().remarks;
        assert_eq!(remarks.concat().contains("empty-texts"), value.is_null(), "{file}");
    }
}

#[test]
fn named_zone_is_not_taken_for_utc() {
    let options = CsvOptions { date_format: vec!["%F %H:%M %Q".into()], ..CsvOptions::default() };
    assert!(read_with("born\n2026-12-31 03:00 Europe/Berlin", &options).unwrap_err().starts_with("line 2"));
    assert_eq!(read_with("born\n2026-12-31 03:00 +0100", &options), Ok(json!([["2026-12-31 02:00:00"]])));
}
