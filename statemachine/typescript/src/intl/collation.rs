//! Locale-aware string comparison, for `Intl.Collator`.
//!
//! Invariant: scripts get only comparisons. They get no sort keys, and SQLite gets no collation, because a later ICU4X
//! may order some texts differently, which would corrupt an index.

use std::{cell::RefCell, collections::BTreeMap};

use icu_collator::{
    Collator,
    options::{AlternateHandling, CaseLevel, CollatorOptions, Strength},
    provider::*,
};
use icu_normalizer::provider::{NormalizerNfdDataV1, NormalizerNfdTablesV1};
use icu_provider::prelude::*;
use miniz_oxide::inflate::decompress_to_vec;

use super::locale;
use crate::{
    binding::{Arguments, Class, add_functions},
    js::{Kind, Result, Thrown, Value},
};

/// Collation tailorings (each language's differences from the root sort order), compressed by `intl/build.rs`.
static TAILORINGS: &[&[u8]] = &include!(concat!(env!("OUT_DIR"), "/tailorings.rs"));

thread_local! {
    static COLLATORS: Class<Collator> = const { Class::new() };
    /// Cache of inflated tailorings, by index in [`TAILORINGS`]. Never evicted: all tailorings total less than 1 MB.
    static INFLATED: RefCell<BTreeMap<usize, &'static CollationData<'static>>> =
        const { RefCell::new(BTreeMap::new()) };
}

pub(super) fn install(icu: &Value) {
    add_functions(&COLLATORS.with(|class| class.register(c"Collation")), &[(c"compare", compare)]);
    add_functions(icu, &[(c"collation", create)]);
}

fn create(arguments: &Arguments<'_>) -> Result<Value> {
    let mut options = CollatorOptions::default();
    (options.strength, options.case_level) = match &*arguments.text(1)? {
        "base" => (Some(Strength::Primary), None),
        "case" => (Some(Strength::Primary), Some(CaseLevel::On)),
        "accent" => (Some(Strength::Secondary), None),
        _ => (Some(Strength::Tertiary), None),
    };
    options.alternate_handling = match arguments.get(2).kind() {
        Kind::Boolean(true) => Some(AlternateHandling::Shifted),
        Kind::Boolean(false) => Some(AlternateHandling::NonIgnorable),
        _ => None,
    };
    let source = Source { tailoring: arguments.text(3)?.parse().ok() };
    let collator = Collator::try_new_unstable(&source, (&locale(arguments)?).into(), options);
    let collator = collator.map_err(|_| Thrown::type_error("the collation has no data"))?;
    let resolved = collator.as_borrowed().resolved_options();
    let object = COLLATORS.with(|class| class.wrap(collator))?;
    object.set("ignorePunctuation", (resolved.alternate_handling == AlternateHandling::Shifted).into());
    object.set("caseFirst", resolved.case_first.as_str().into());
    Ok(object)
}

fn compare(arguments: &Arguments<'_>) -> Result<Value> {
    let collator = COLLATORS.with(|class| class.content(arguments.this));
    let collator = collator.ok_or_else(|| Thrown::type_error("this is no collation"))?;
    Ok(f64::from(collator.as_borrowed().compare(&arguments.text(0)?, &arguments.text(1)?) as i8).into())
}

/// An ICU4X data provider that serves `TAILORINGS[tailoring]`, and forwards all other requests to ICU4X's baked data.
struct Source {
    tailoring: Option<usize>,
}

impl DataProvider<CollationTailoringV1> for Source {
    fn load(&self, _: DataRequest<'_>) -> std::result::Result<DataResponse<CollationTailoringV1>, DataError> {
        let at = self.tailoring.ok_or(DataErrorKind::IdentifierNotFound.into_error())?;
        let inflate = || -> &'static CollationData<'static> {
            let bytes = decompress_to_vec(TAILORINGS[at]).ok().map(|bytes| &*Box::leak(bytes.into_boxed_slice()));
            let tailoring = bytes.and_then(|bytes| postcard::from_bytes::<CollationData<'_>>(bytes).ok());
            Box::leak(Box::new(tailoring.expect("the build has compressed a tailoring")))
        };
        let tailoring = INFLATED.with_borrow_mut(|inflated| *inflated.entry(at).or_insert_with(inflate));
        Ok(DataResponse { metadata: Default::default(), payload: DataPayload::from_static_ref(tailoring) })
    }
}

macro_rules! forward {
    ($source:expr => $($kind:ty),*) => {
        $(impl DataProvider<$kind> for Source {
            fn load(&self, request: DataRequest<'_>) -> std::result::Result<DataResponse<$kind>, DataError> {
                $source.load(request)
            }
        })*
    };
}

forward!(Baked => CollationRootV1, CollationDiacriticsV1, CollationJamoV1, CollationMetadataV1);
forward!(Baked => CollationReorderingV1, CollationSpecialPrimariesV1);
forward!(icu_normalizer::provider::Baked => NormalizerNfdDataV1, NormalizerNfdTablesV1);
