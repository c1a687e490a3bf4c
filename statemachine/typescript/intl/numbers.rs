//! Extracts ICU4X's data for formatting numbers: separators, currencies, units and relative times.
//!
//! In a template, `#` stands for the number, `¤` for the currency, and `±` for the sign.

use std::sync::LazyLock;

use icu_decimal::provider::{self as decimal, DecimalCompactLongV1, DecimalCompactShortV1, DecimalSymbolsV1};
use icu_experimental::{
    dimension::provider::{
        currency::{displayname::*, essentials::*, symbols::*},
        percent::DecimalPercentV1,
        units::categorized_display_names::*,
    },
    provider::Baked,
    relativetime::provider::*,
};
use icu_pattern::SinglePlaceholderPattern;
use icu_plurals::provider::PluralElementsPackedULE;
use icu_provider::prelude::*;

use crate::{Texts, join, load, respond};

/// The ECMA-402 units for which ICU4X has names.
const UNITS: &str = "year month week day hour minute second millisecond microsecond nanosecond kilometer meter \
    centimeter millimeter mile yard foot inch kilogram gram pound ounce stone liter milliliter gallon fluid-ounce \
    hectare acre";

/// All currency codes, found by trying every three-letter code for an English display name.
static CURRENCIES: LazyLock<Vec<String>> = LazyLock::new(|| {
    let english = "en".parse().expect("the tag is valid");
    let extend = |start: String| ('A'..='Z').map(move |letter| format!("{start}{letter}"));
    let codes = extend(String::new()).flat_map(extend).flat_map(extend);
    codes.filter(|code| load::<CurrencyDisplaynameV1>(&Baked, &english, code).is_some()).collect()
});

pub(crate) fn sections(locale: &DataLocale) -> [(&'static str, Texts); 5] {
    [
        ("numbers", symbols(locale).expect("each locale has symbols")),
        ("currencies", currencies(locale)),
        ("compact", compact(locale).expect("each locale has compact numbers")),
        ("units", units(locale)),
        ("relative", relative_times(locale).expect("each locale has relative times")),
    ]
}

fn symbols(locale: &DataLocale) -> Option<Texts> {
    let own = load::<DecimalSymbolsV1>(&decimal::Baked, locale, "")?.get().numsys().to_owned();
    let mut texts = Texts::from([("system".to_owned(), own.clone())]);
    let percent = load::<DecimalPercentV1>(&Baked, locale, "")?;
    let (unsigned, signed) = (&percent.get().unsigned_pattern, &percent.get().signed_pattern);
    let both = format!("{}|{}", unsigned.interpolate(["#"]), signed.interpolate(["#", "±"]));
    texts.insert("percent latn".to_owned(), both);
    // Numbering systems that aren't listed here fall back to the symbols of `latn`.
    for system in [own.as_str(), "latn", "arab", "arabext"] {
        let attribute = if system == own { "" } else { system };
        let Some(symbols) = load::<DecimalSymbolsV1>(&decimal::Baked, locale, attribute) else { continue };
        let (symbols, sizes) = (symbols.get(), symbols.get().grouping_sizes);
        let signs = join([symbols.minus_sign_prefix(), symbols.plus_sign_prefix()]);
        let separators = join([symbols.decimal_separator(), symbols.grouping_separator()]);
        let groups = format!("{}|{}|{}", sizes.primary, sizes.secondary, sizes.min_grouping);
        texts.insert(format!("symbols {system}"), format!("{signs}|{separators}|{groups}"));

        let money = load::<CurrencyEssentialsV1>(&Baked, locale, attribute).or_else(|| load(&Baked, locale, ""))?;
        let money = money.get();
        for (name, positive, negative) in [
            ("standard", money.get_positive(false, false), money.get_negative(false, false)),
            ("accounting", money.get_positive_accounting(false, false), money.get_negative_accounting(false, false)),
        ] {
            let positive = positive.interpolate(["#", "¤"]);
            let negative = negative.map_or(format!("±{positive}"), |pattern| {
                pattern.interpolate(["#", "¤"]).to_string().replace(symbols.minus_sign_prefix(), "±").replace('-', "±")
            });
            texts.insert(format!("{name} {system}"), format!("{positive}|{negative}"));
        }
    }
    Some(texts)
}

/// Returns the currency data. Keys: `USD` for the symbol, `USDn` for the narrow symbol, `USDd` for the number of
/// fraction digits, and `USDs` for currency-specific separators.
fn currencies(locale: &DataLocale) -> Texts {
    let mut texts = Texts::new();
    for (code, fraction) in Baked::SINGLETON_CURRENCY_FRACTIONS_V1.fractions.iter_copied() {
        texts.extend(code.try_into_tinystr().map(|code| (format!("{code}d"), fraction.digits.to_string())));
    }
    for code in &*CURRENCIES {
        for key in [code.clone(), format!("{code}n")] {
            let symbol = load::<CurrencySymbolsV1>(&Baked, locale, &key);
            texts.extend(symbol.map(|symbol| (key, symbol.get().as_str().to_owned())));
        }
        if let Some(own) = load::<CurrencyDecimalSymbolsV1>(&Baked, locale, code) {
            texts.insert(format!("{code}s"), join([own.get().decimal_separator(), own.get().grouping_separator()]));
        }
    }
    texts
}

/// Joins the templates for the plural categories other, one, few, many, two, zero and "exactly 1" with `|`. A template
/// that equals the template for "other" is left empty.
fn plural_forms(forms: &PluralElementsPackedULE<SinglePlaceholderPattern>) -> String {
    let forms = forms.decode().map(|(_, pattern)| pattern.interpolate(["#"]).to_string());
    let other = forms.other();
    let rest =
        [forms.one(), forms.few(), forms.many(), forms.two(), forms.zero(), forms.explicit_one().unwrap_or(other)];
    let rest = join(rest.map(|form| if form == other { "" } else { form.as_str() }));
    format!("{other}|{rest}").trim_end_matches('|').to_owned()
}

/// Returns the compact notation patterns. The key is `WIDTH MIN_MAGNITUDE`, and the text is `EXPONENT|PLURAL_FORMS`.
/// For example, `short 6` maps to `6|#M`.
fn compact(locale: &DataLocale) -> Option<Texts> {
    let short = load::<DecimalCompactShortV1>(&decimal::Baked, locale, "")?;
    let long = load::<DecimalCompactLongV1>(&decimal::Baked, locale, "")?;
    let mut texts = Texts::new();
    for (width, steps) in [("short", short.get()), ("long", long.get())] {
        for step in steps.0.iter() {
            let exponent = step.sized - step.variable.get_default().0.get();
            texts.insert(format!("{width} {}", step.sized), format!("{exponent}|{}", plural_forms(&step.variable)));
        }
    }
    Some(texts)
}

/// Returns the unit names. ICU4X stores a unit under one of several markers, depending on how common the unit is in the
/// locale. The other markers fall back to an ancestor locale, so this takes the most specific response.
fn units(locale: &DataLocale) -> Texts {
    let find = |key: &str| {
        macro_rules! answers {
            ($($kind:ty),*) => {
                [$(respond::<$kind>(&Baked, locale, key).map(|response| {
                    (response.metadata.locale, plural_forms(&response.payload.get().elements))
                })),*]
            };
        }
        let answers = answers! {
            UnitsNamesDurationCoreV1, UnitsNamesDurationOutlierV1,
            UnitsNamesLengthCoreV1, UnitsNamesLengthExtendedV1, UnitsNamesLengthOutlierV1,
            UnitsNamesMassCoreV1, UnitsNamesMassExtendedV1, UnitsNamesMassOutlierV1,
            UnitsNamesVolumeCoreV1, UnitsNamesVolumeExtendedV1, UnitsNamesVolumeOutlierV1,
            UnitsNamesAreaCoreV1, UnitsNamesAreaExtendedV1, UnitsNamesAreaOutlierV1
        };
        let nearest = answers.into_iter().flatten().max_by_key(|(ancestor, _)| {
            let source = ancestor.as_ref().unwrap_or(locale);
            (source == locale, source.region.is_some(), !source.is_unknown())
        });
        nearest.map(|(_, forms)| forms)
    };
    let keys = UNITS.split(' ').flat_map(|unit| ["long", "short", "narrow"].map(|width| format!("{width}-{unit}")));
    keys.filter_map(|key| find(&key).map(|forms| (key, forms))).collect()
}

/// Returns the relative time patterns. A key such as `daylong` maps to `WORDS;PAST_FORMS;FUTURE_FORMS`, where `WORDS`
/// are the names for the offsets -2 to 2, such as "yesterday".
fn relative_times(locale: &DataLocale) -> Option<Texts> {
    let line = |kind: &str, times: &RelativeTimePatternData<'_>| {
        let key = kind.trim_start_matches("DatetimeRelative").trim_end_matches("V1").to_lowercase();
        let words = join((-2..=2).map(|count| times.get_relative(count).unwrap_or_default()));
        (key, format!("{words};{};{}", plural_forms(&times.past.elements), plural_forms(&times.future.elements)))
    };
    macro_rules! lines {
        ($($kind:ty),*) => { [$(line(stringify!($kind), load::<$kind>(&Baked, locale, "")?.get())),*] };
    }
    Some(Texts::from(lines! {
        DatetimeRelativeYearLongV1, DatetimeRelativeYearShortV1, DatetimeRelativeYearNarrowV1,
        DatetimeRelativeQuarterLongV1, DatetimeRelativeQuarterShortV1, DatetimeRelativeQuarterNarrowV1,
        DatetimeRelativeMonthLongV1, DatetimeRelativeMonthShortV1, DatetimeRelativeMonthNarrowV1,
        DatetimeRelativeWeekLongV1, DatetimeRelativeWeekShortV1, DatetimeRelativeWeekNarrowV1,
        DatetimeRelativeDayLongV1, DatetimeRelativeDayShortV1, DatetimeRelativeDayNarrowV1,
        DatetimeRelativeHourLongV1, DatetimeRelativeHourShortV1, DatetimeRelativeHourNarrowV1,
        DatetimeRelativeMinuteLongV1, DatetimeRelativeMinuteShortV1, DatetimeRelativeMinuteNarrowV1,
        DatetimeRelativeSecondLongV1, DatetimeRelativeSecondShortV1, DatetimeRelativeSecondNarrowV1
    }))
}
