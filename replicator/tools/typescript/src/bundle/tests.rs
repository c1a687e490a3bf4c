use std::{
    fs,
    path::PathBuf,
    sync::{LazyLock, Mutex, PoisonError},
};

use statemachine_wire::compiler::Resolved;
use tempfile::TempDir;

use super::*;
use crate::{compiler::Compiler, engine::Engine, page, project::relative_path};

const MODERN: &str = r##"{
        "main": "old.js",
        "imports": { "#own/*": "./lib/*.js" },
        "exports": {
            ".": { "types": "./a.d.ts", "node": "./node.js", "require": "./a.cjs", "default": "./a.js", "import": "./old.js" },
            "./*": "./old.js",
            "./parts/*": [{ "node": "./node.js" }, "./lib/*.js"],
            "./parts/secret": null,
            "./server": { "node": "./node.js" }
        }
    }"##;
const CLASSIC: &str =
    r#"{ "main": "lib", "module": "esm.js", "browser": { "./lib/node.js": "./lib/web.js", "crypto": false } }"#;

struct Files {
    root: PathBuf,
    _folder: TempDir,
}

impl Files {
    fn new(files: &[(&str, &str)]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let project = Self { root: folder.path().canonicalize().unwrap().join("C# or größer?"), _folder: folder };
        files.iter().for_each(|(name, text)| project.write(name, text));
        project
    }

    fn with_packages() -> Self {
        let project = Self::new(&[("app/tsconfig.json", r#"{ "extends": "../base", /* with a comma: */ }"#)]);
        let base = "\u{feff}{ \"compilerOptions\": { \"paths\": { \"@/*\": [\"./app/*\"] } } }";
        project.write("base.json", base.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
        for (folder, names) in [
            ("app", "app.ts a.ts a.b.ts b.js c/index.ts d.json stale.js stale.ts"),
            ("node_modules/events", "index.js"),
            ("node_modules/@new/modern", "a.js a.cjs old.js node.js lib/x.js lib/secret.js"),
            ("node_modules/classic", "esm.js lib/index.js lib/node.js lib/web.js lib/web.ts"),
        ] {
            names.split(' ').for_each(|name| project.write(&format!("{folder}/{name}"), ""));
        }
        project.write("node_modules/@new/modern/package.json", MODERN);
        project.write("node_modules/classic/package.json", format!("\u{feff}{CLASSIC}"));
        project
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.root.join(name).parent().unwrap()).unwrap();
        fs::write(self.root.join(name), content).unwrap();
    }

    fn compile<T: Send>(&self, build: impl FnOnce(Compilation<'_>) -> Result<T> + Send) -> Result<T> {
        static COMPILER: LazyLock<Mutex<Compiler>> = LazyLock::new(|| Engine::load().unwrap().compiler().into());
        COMPILER.lock().unwrap_or_else(PoisonError::into_inner).run(Some(&self.root.join("app/app.ts")), build)
    }

    fn collect(&self) -> Result<Bundle> {
        self.compile(|compilation| Bundle::collect(&self.root.join("app"), &self.root.join("app/app.ts"), compilation))
    }

    /// Returns the build's warnings about globals, or its error, each without the advice.
    fn check_globals(&self) -> Result<Vec<String>, Vec<String>> {
        static ENGINE: LazyLock<Engine> = LazyLock::new(|| Engine::load().unwrap());
        let (bundle, mut instance) = (self.collect().unwrap(), ENGINE.start_runtime(false).unwrap());
        instance.evaluate(&bundle).unwrap();
        let shorten = |text: &str| {
            let heads = text.lines().filter_map(|line| line.split_once(" is").or(line.split_once(" works")));
            let mut heads = Vec::from_iter(heads.map(|(head, _)| head.replace("node_modules/", "")));
            heads.sort();
            heads
        };
        let result = bundle.globals.check(&mut instance);
        result.map(|warnings| shorten(&warnings.join("\n"))).map_err(|error| shorten(&error.to_string()))
    }

    /// Returns the path in the project of the file that an import means, or the error.
    fn resolve(&self, specifier: &str, importer: &str, is_required: bool) -> String {
        let importer = self.root.join(importer);
        match self.compile(|mut compilation| compilation.resolve(specifier, &importer, is_required)).unwrap() {
            Resolved::File(file) => relative_path(&file, &self.root).replace("node_modules/", ""),
            Resolved::Empty => "empty".to_owned(),
            missing => explain_missing(&missing, specifier, &importer),
        }
    }

    fn page(&self) -> Result<page::PageScripts> {
        let folder = self.root.join("web");
        let files = Vec::from_iter(fs::read_dir(&folder)?.map(|entry| entry.unwrap().path()));
        self.compile(|compilation| page::compile(&folder, &files, compilation))
    }
}

fn names(bundle: &Bundle) -> String {
    Vec::from_iter(bundle.commands().map(|command| command["module"]["name"].as_str().unwrap().to_owned())).join(" ")
}

#[test]
fn files_and_packages_are_found_as_by_bundlers() {
    let project = Files::with_packages();
    for (specifier, expected) in [
        ("./a", "app/a.ts"),
        ("./a.js", "app/a.ts"),
        ("../app/a.ts", "app/a.ts"),
        ("./stale.js", "app/stale.ts"),
        ("@/c", "app/c/index.ts"),
        ("classic/lib/web.js", "classic/lib/web.js"),
        ("./a.b", "app/a.b.ts"),
        ("./b.js", "app/b.js"),
        ("./c", "app/c/index.ts"),
        ("./d.json", "app/d.json"),
        ("events", "events/index.js"),
        ("@new/modern", "@new/modern/a.js"),
        ("@new/modern/parts/x", "@new/modern/lib/x.js"),
        ("classic", "classic/esm.js"),
        ("classic/lib/node", "classic/lib/web.js"),
    ] {
        assert_eq!(project.resolve(specifier, "app/app.ts", false), expected);
    }
    assert_eq!(project.resolve("@new/modern", "app/b.js", true), "@new/modern/a.cjs");
    assert_eq!(project.resolve("classic", "app/b.js", true), "classic/lib/index.js");
    assert_eq!(project.resolve("crypto", "node_modules/classic/lib/index.js", true), "empty");
    assert_eq!(project.resolve("#own/x", "node_modules/@new/modern/a.js", false), "@new/modern/lib/x.js");
}

#[test]
fn missing_modules_are_named_with_a_remedy() {
    let project = Files::with_packages();
    for (specifier, expected) in [
        ("./missing", "there is no file ./missing"),
        ("@/missing", "of tsconfig.json lead to no file"),
        ("./d.json?raw", "there is no file"),
        ("a", "write ./a"),
        ("@some/thing/part", "`npm install @some/thing`"),
        ("node:fs/promises", "keep data in tables"),
        ("crypto", "crypto.randomUUID"),
        ("node:inspector", "a part of Node.js"),
        ("https://example.com/a.js", "install the package with npm"),
        ("@new/modern/parts/secret", "has no file for @new/modern/parts/secret"),
        ("@new/modern/server", "without Node.js"),
        ("#own/x", "\"imports\""),
    ] {
        let found = project.resolve(specifier, "app/app.ts", false);
        assert!(found.contains(expected), "{specifier}: {found}");
    }
}

#[test]
fn names_do_not_depend_on_the_place_of_the_project() {
    let project = Files::new(&[
        ("app/app.ts", "import 'replicator'; import '../shared/a'; import { b } from 'old'; b()"),
        ("shared/a.ts", "import '../app/app'\r\nsql`select 1`.one()"),
        ("node_modules/old/index.js", "sql`no`.run(); try { require('fs') } catch {}"),
    ]);
    let bundle = project.collect().unwrap();
    assert_eq!(names(&bundle), "app.ts ../shared/a.ts node_modules/old/index.js node_modules/old/index.js?import");
    assert_eq!(bundle.modules[1].imports["../app/app"], "app.ts");
    assert_eq!(bundle.statements, [json!({ "sql": "select 1", "rows": "all_columns", "at": "../shared/a.ts:2" })]);
}

#[test]
fn errors_name_file_and_line() {
    let metadata = r#"{ "compilerOptions": { "experimentalDecorators": true, "emitDecoratorMetadata": true } }"#;
    let nested = "(".repeat(1_000_000);
    for (files, expected) in [
        (&[][..], "app.ts:2: there is no file ./data"),
        (&[("app/data.json", "{\n\n,}")], "data.json:3: "),
        (&[("app/data.js", "import 'node:fs'")], "data.js:1: node:fs is a part of Node.js"),
        (&[("app/data.tsx", "")], "app.ts:2: data.tsx can't be imported"),
        (&[("app/data.d.ts", "")], "app.ts:2: ./data only declares types"),
        (&[("app/data.js", &nested)], "data.js: it is nested too deeply"),
        (&[("app/data.ts", "\nconst ä: = 1")], "data.ts:2:10: SyntaxError"),
        (&[("app/data.ts", "\nexport default import.meta.url")], "data.ts:2: import.meta has no path"),
        (&[("app/data.ts", "class A {\n f(@a b) {} }")], "data.ts:2: a decorator of a parameter"),
        (&[("app/data.ts", "class A {\n @a #b }")], "data.ts:2: a #private member"),
        (&[("app/data.ts", "class A { #b;\n @a((c) => c.#b) d }")], "data.ts:2: a decorator can't use a #private"),
        (&[("app/data.ts", "\nconst A = @a class {}")], "data.ts:2: a class with a decorator needs a name"),
        (&[("app/data.ts", "\n@a class A {}"), ("tsconfig.json", metadata)], "data.ts:2: a decorator can't get types"),
        (&[("tsconfig.json", "{\n\"a\" }")], "tsconfig.json is invalid: expected `:` at line 2"),
        (&[("tsconfig.json", r#"{ "extends": "./lost" }"#)], "tsconfig.json: can't follow \"extends\""),
        (&[("tsconfig.json", r#"{ "extends": "./lost" }"#)], "lost"),
    ] {
        let project = Files::new(files);
        project.write("app/app.ts", "\nimport data from './data'; data()");
        let error = project.collect().unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn tsconfig_of_the_main_file_holds_for_its_imports_but_not_for_other_projects() {
    let old = |rest: &str| format!(r#"{{ "compilerOptions": {{ "target": "es2020" }}, {rest} }}"#);
    let (only_main, only_web) = (old(r#""files": ["app.ts"]"#), old(r#""include": ["web"]"#));
    let referring = old(r#""references": [{ "path": "../shared" }, { "path": "./gone" }]"#);
    for (configs, have_fields) in [
        (
            &[("app/tsconfig.json", &*only_main), ("tsconfig.json", "{}"), ("shared/tsconfig.json", "{}")][..],
            [false, false],
        ),
        (
            &[("app/tsconfig.json", &only_main), ("shared/tsconfig.json", "{}"), ("shared/package.json", "{}")],
            [false, true],
        ),
        (&[("app/tsconfig.json", &referring), ("shared/tsconfig.json", "{}")], [false, true]),
        (&[("tsconfig.json", &only_web)], [true, true]),
        (&[("tsconfig.json", &old(r#""files": ["app/index.ts"]"#))], [false, false]),
        (&[("tsconfig.json", &old(r#""exclude": ["shared"]"#)), ("shared/tsconfig.json", "{}")], [false, false]),
    ] {
        let project = Files::new(configs);
        project.write("app/app.ts", "import './a'; import '../shared/b'");
        ["app/a.ts", "shared/b.ts"].iter().for_each(|name| project.write(name, "class A { field?: 1 }"));
        let modules = project.collect().unwrap().modules;
        assert_eq!([1, 2].map(|index| modules[index].source.contains("field")), have_fields, "{configs:?}");
    }
}

#[test]
fn barrel_passes_on_only_imported_names_unless_its_package_has_side_effects() {
    let project = Files::new(&[
        ("app/app.ts", "import { a, d } from 'p'; a(d)"),
        ("node_modules/p/index.js", "export * from './a'; export * from './b'; export * from './more'"),
        ("node_modules/p/more.js", "export { c } from './c'; export { e as d } from './d'; export * from '.'"),
        ("node_modules/p/a.js", "export const [{ a }] = []"),
        ("node_modules/p/b.js", "export function b() {}"),
        ("node_modules/p/c.js", "export class c {}"),
        ("node_modules/p/d.js", "export let e"),
    ]);
    let used = || names(&project.collect().unwrap()).replace("node_modules/p/", "").replace(".js", "");
    assert_eq!(used(), "app.ts index a b more c d");
    project.write("node_modules/p/package.json", r#"{ "sideEffects": false }"#);
    assert_eq!(used(), "app.ts index a more d");
    project.write("app/app.ts", "import * as all from 'p'; all.a()");
    assert_eq!(used(), "app.ts index a b more c d");
}

#[test]
fn statements_and_their_fields_are_found_only_where_they_are_certain() {
    let types = r#"const A = t.object("A", { a: t.list(t.int), b: t.int.optional(), c: C, });
        const B = t.object({ a: t.int }).nullable();"#;
    let found = |code: &str| Files::new(&[("app/app.ts", &format!("{types}{code}"))]).collect().unwrap().statements;
    let script = r"sql`select \`a\` from t where b = ${f({ c })} and d = ${`e`}`.all(T);
        const fragment = sql`where a = 1`; sql`select ${sql.list(ids)}`.all();
        f(sql`delete from t`
          .run())";
    let expected = [("app.ts:2", "select `a` from t where b = ? and d = ?"), ("app.ts:4", "delete from t")];
    assert_eq!(found(script), expected.map(|(at, sql)| json!({ "at": at, "sql": sql, "rows": "unknown" })));
    let rows = |call: &str| found(&format!("sql`a`.{call}"))[0]["rows"].to_string();
    assert_eq!(rows("all(A)"), r#"{"fields":[["a",true],["b",false],["c",false]]}"#);
    assert_eq!(rows("one({ id: t.int })"), r#"{"fields":[["id",true]]}"#);
    assert_eq!(rows("first()"), r#""all_columns""#);
    for unknown in ["run()", "all(B)", "all(C)", "all({ a: t.int, ...b })", "one(t.list({ a: t.int }))"] {
        assert_eq!(rows(unknown), r#""unknown""#, "{unknown}");
    }
    assert_eq!(found("(A) => sql`a`.all(A)")[0]["rows"], "unknown");
}

#[test]
fn page_gets_javascript_for_its_typescript() {
    let project = Files::new(&[
        ("web/index.html", "<a href='main.ts'></a><SCRIPT type=module SRC='/main.ts?2'></SCRIPT>"),
        ("web/main.ts", "import { a } from './lib'; import type { B } from '../app'; a(import('./old.js') as B)"),
        ("web/lib.ts", "export enum a {}"),
        ("web/lib.js", "another script"),
        ("web/old.js", ""),
        ("app.ts", ""),
    ]);
    let page::PageScripts { files, warnings } = project.page().unwrap();
    assert_eq!(warnings, ["web/index.html names web/main.ts, which browsers can't run; its script is web/main.js"]);
    assert_eq!(Vec::from_iter(files.keys()), ["index.html", "lib.ts.js", "main.js"]);
    assert_eq!(files["index.html"], "<a href='main.ts'></a><SCRIPT type=module SRC='/main.js?2'></SCRIPT>");
    assert_eq!(files["main.js"], "import { a } from \"./lib.ts.js\";\na(import(\"./old.js\"));\n");
    for (source, expected) in [
        ("import '../app'", "outside"),
        ("import './index.html'", "no script"),
        ("export { B } from './main'", "`type B`"),
        ("import 'preact'", "import map"),
        ("(", "SyntaxError"),
    ] {
        project.write("web/lib.ts", format!("{source}; export enum a {{}}"));
        let error = project.page().unwrap_err().to_string();
        assert!(error.starts_with("web/lib.ts:1:") && error.contains(expected), "{error}");
    }
    project.write("web/index.html", "<script src=old.js></script>");
    assert!(project.page().unwrap().warnings[0].contains("lib.ts:1:"), "TypeScript that isn't loaded stops no build");
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn calls_that_wait_are_named_unless_the_service_has_workflows() {
    let source = "import 'a'; export const own = (fetch) => fetch(), later = () => {\nfetch('');\n\
        try { setTimeout(own); } catch {}\nAbortSignal.timeout(1); };";
    let package = "module.exports = () => fetch(process.env.NODE_ENV)";
    let project = Files::new(&[("app/app.ts", source), ("node_modules/a/index.js", package)]);
    let expected = ["app.ts:2: fetch()", "app.ts:3: setTimeout()", "app.ts:4: AbortSignal.timeout()"];
    assert_eq!(project.check_globals().unwrap(), expected);
    project.write("app/app.ts", format!("export {{ workflow }} from 'replicator/workflows'; {source}"));
    assert_eq!(project.check_globals(), Ok(vec![]));
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn undefined_global_in_own_typescript_fails_the_build_unless_it_is_guarded() {
    let project = Files::new(&[("app/old.cjs", "exports.a = () => [module, global, require('./old.cjs'),\nself];")]);
    let guarded = "import './old.cjs'; Object.assign(globalThis, { Polyfilled: 1, setTimeout() {} });
        const hasBuffer = typeof Buffer === 'function'; enum E { A = 1, B = A }
        export function a(process: Stream) { return [process, arguments, hasBuffer && Buffer, Polyfilled, E.B]; }
        export const b = () => typeof window === 'object' && document.title, c = () => setTimeout(b);
        export const d = () => [globalThis.Deno && Deno.pid, 'Bun' in globalThis && Bun.version, console.time()]; \
        try { for (const { e = () => f, f } of []); } catch ({ g = () => h, h }) {}";
    project.write("app/app.ts", guarded);
    assert_eq!(project.check_globals().unwrap(), ["app.ts:5: console.time()", "old.cjs:2: self"]);
    let unguarded = "export class A { b() { return new WeakRef(this); } }\nexport default () => ({ process, f: (process) => process });";
    project.write("app/app.ts", format!("{guarded}\n{unguarded}"));
    assert_eq!(project.check_globals().unwrap_err(), ["app.ts:6: WeakRef", "app.ts:7: process"]);
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn missing_global_of_a_package_is_named_if_an_imported_function_reaches_it() {
    let library = "import { open as start } from './open.js';
        export const stream = () => async () => start(), timeout = () => setTimeout(stream);
        export const unused = () => Buffer.from('');
        export const careful = () => { try { Deno.pid; } catch {} return [process.env.NODE_ENV, unused]; };
        export class Client { close() { Buffer.from(''); } }";
    let project = Files::new(&[
        ("node_modules/a/index.js", "export * from './library.js'; export { default as zip } from './zip.js';"),
        ("node_modules/a/library.js", library),
        (
            "node_modules/a/open.js",
            "class Pipe { constructor() { new TransformStream(); open(); } }\n\
            function open() { return new Pipe(); } export { open };",
        ),
        ("node_modules/a/zip.js", "const zip = () => new CompressionStream(); export default zip;"),
        (
            "app/app.ts",
            "import { Client, careful, stream, timeout } from 'a';\nimport * as all from 'a/index.js';\n\
            export default () => [new Client(), careful(), stream, timeout(), all.zip()];",
        ),
    ]);
    let expected = [
        "app.ts:1: stream of a may throw at a/open.js:1: TransformStream",
        "app.ts:1: timeout of a may throw at a/library.js:2: setTimeout()",
        "app.ts:2: zip of a/index.js may throw at a/zip.js:1: CompressionStream",
    ];
    assert_eq!(project.check_globals().unwrap(), expected);
}

#[test]
fn clean_up_that_a_stopped_run_would_skip_is_refused_unless_it_is_marked() {
    let project = Files::new(&[("app/app.ts", ""), ("node_modules/a/index.js", "a().finally(b)")]);
    let check = |body: &str| {
        project.write("app/app.ts", "export { workflow } from 'replicator/workflows'; import 'a'; import './own';");
        project.write("app/own.ts", format!("export async function* job() {{\n{body}\n}}"));
        project.collect().unwrap().workflows.check().map_err(|error| error.to_string())
    };
    for (body, action) in [
        ("try { await a() } finally { free() }", "async () => { free() }"),
        ("try { a() } catch { await b() } finally { free() }", "async () => { free() }"),
        ("try { for await (const b of a); } finally { free() }", "async () => { free() }"),
        ("try { yield 1 } finally { free() }\na(); // harmless", "async () => { free() }"),
        ("await a().finally(() => free())", "() => free()"),
        ("await a?.finally(free)", "free"),
        ("using lock = a(); await b()", "() => lock[Symbol.dispose]()"),
        ("await using lock = a()", "() => lock[Symbol.asyncDispose]()"),
    ] {
        let error = check(body).unwrap_err();
        assert!(error.starts_with("own.ts:2: ") && error.contains(&format!("cx.atEnd({action});")), "{error}");
    }
    for body in [
        "try { await a() } finally { free() } // harmless",
        "try { await a() } finally {\r\n  // Harmless: only a counter\r\n}",
        "/* harmless */\nawait a().finally(free)",
        "await a(); try { b(async () => await c()) } finally { free() }",
        "using lock = await a(); b()",
    ] {
        assert_eq!(check(body), Ok(()), "{body}");
    }
}

#[test]
fn workflow_from_the_main_module_is_rejected_with_the_remedy() {
    for source in ["import { workflow } from 'replicator'; workflow()", "import * as r from 'replicator'; r.workflow()"]
    {
        let project = Files::new(&[("app/app.ts", source)]);
        let error = project.collect().unwrap().workflows.check().unwrap_err().to_string();
        assert!(error.starts_with("app.ts:1: import `workflow` from \"replicator/workflows\""), "{error}");
        assert!(error.contains("cx.undo()"), "{error}");
    }
}

#[test]
fn wait_for_in_a_combinator_is_rejected_unless_it_may_be_alone() {
    let project = Files::new(&[("app/app.ts", "")]);
    let check = |head: &str, body: &str| {
        let import = "import { workflow } from 'replicator/workflows';";
        project.write("app/app.ts", format!("{import} workflow({{}}, {head} {{\n{body}\n}});"));
        project.collect().unwrap().workflows.check().map_err(|error| error.to_string())
    };
    for (head, body) in [
        ("async (cx) =>", "await Promise.race([cx.waitFor(a), cx.sleep(1)])"),
        ("async function (run)", "await Promise.any([b(), run.waitFor(a, { timeoutMs: 1 })])"),
        ("async (cx) =>", "await Promise.all([b(), cx.waitFor(a, { timeoutMs }).then(c).catch(d)])"),
        ("async (cx) =>", "await Promise.allSettled(voters.map((a) => cx.waitFor(a)))"),
        ("async (cx) =>", "await Promise.race([...voters.map((a) => cx.waitFor(a))])"),
        ("async () =>", "const vote = (run: WorkflowContext) => Promise.all([run.waitFor(a), b()])"),
    ] {
        let error = check(head, body).unwrap_err();
        assert!(error.starts_with("app.ts:2: cx.waitFor must be all") && error.contains("cx.peek"), "{body}: {error}");
    }
    for body in [
        "await Promise.race([cx.peek(a), cx.waitFor(a, { always: true }), cx.waitFor(a, options)])",
        "await Promise.race([cx.waitFor(a, { ...options }), cx.waitFor(...both)])",
        "await Promise.all([cx.waitFor(a)])",
        "await Promise.all((await cx.waitFor(a)).map((b) => cx.run(child, b)))",
        "await Promise.all([b(await cx.waitFor(a)), c()]).then(() => cx.waitFor(a))",
        "await Promise.all(seats.map((seat) => book(seat).then(() => cx.undo(() => cx.waitFor(a)))))",
        "await Promise.all([queue.waitFor(a), queue.waitFor(b)])",
    ] {
        assert_eq!(check("async (cx) =>", body), Ok(()), "{body}");
    }
}

#[test]
fn removed_option_of_requests_fails_with_its_line_and_remedy() {
    let harmless = "// atMostOnce\nexport const atMostOnceADay = 1;\n";
    assert!(Files::new(&[("app/app.ts", harmless)]).collect().is_ok());
    let source = format!("{harmless}export const mail = {{\n  url: 'https://a.example',\n  atMostOnce: true,\n}};");
    let error = Files::new(&[("app/app.ts", &source)]).collect().unwrap_err().to_string();
    assert!(error.starts_with("app.ts:5: delete `atMostOnce`"), "{error}");
}
