//! Lets Cargo notice new migrations.

fn main() {
    println!("cargo::rerun-if-changed=../../e2e/tests/typescript/judge/migrations");
}
