//! Rounds decimal numbers, and selects their plural categories. Numbers are passed as strings, so no digit is lost.

use fixed_decimal::{Decimal, RoundingIncrement, SignedRoundingMode, UnsignedRoundingMode};
use icu_plurals::{PluralCategory, PluralOperands, PluralRules, PluralRulesPreferences, PluralRulesWithRanges};

use super::locale;
use crate::{
    binding::Arguments,
    js::{Result, Thrown, Value},
};

fn decimal(text: &str) -> Result<Decimal> {
    text.replace('+', "").parse().map_err(|_| Thrown::type_error("the number has too many digits"))
}

pub(super) fn round(arguments: &Arguments<'_>) -> Result<Value> {
    let mut number = decimal(&arguments.text(0)?)?;
    number.multiply_pow10(arguments.number(1)? as i16);
    let mode = match &*arguments.text(3)? {
        "ceil" => SignedRoundingMode::Ceil,
        "floor" => SignedRoundingMode::Floor,
        "halfCeil" => SignedRoundingMode::HalfCeil,
        "halfFloor" => SignedRoundingMode::HalfFloor,
        "expand" => SignedRoundingMode::Unsigned(UnsignedRoundingMode::Expand),
        "trunc" => SignedRoundingMode::Unsigned(UnsignedRoundingMode::Trunc),
        "halfTrunc" => SignedRoundingMode::Unsigned(UnsignedRoundingMode::HalfTrunc),
        "halfEven" => SignedRoundingMode::Unsigned(UnsignedRoundingMode::HalfEven),
        _ => SignedRoundingMode::Unsigned(UnsignedRoundingMode::HalfExpand),
    };
    let (mut position, mut step) = (arguments.number(2)? as i16, arguments.number(4)? as u16);
    while step > 0 && step.is_multiple_of(10) {
        (position, step) = (position + 1, step / 10);
    }
    let increment = match step {
        2 => RoundingIncrement::MultiplesOf2,
        5 => RoundingIncrement::MultiplesOf5,
        25 => RoundingIncrement::MultiplesOf25,
        _ => RoundingIncrement::MultiplesOf1,
    };
    number.round_with_mode_and_increment(position, mode, increment);
    Ok(number.absolute.trimmed_start().trimmed_end().to_string().as_str().into())
}

/// Returns the locale without its script. For `sr-Latn`, ICU4X would fall back to the root's rules, and not to Serbian.
fn plural_locale(arguments: &Arguments<'_>) -> Result<PluralRulesPreferences> {
    let mut locale = locale(arguments)?;
    locale.id.script = None;
    // A region may imply a script, as in `sr-ME`. Only Portuguese has rules that differ by region.
    let is_portuguese = locale.id.language.as_str() == "pt";
    locale.id.region.take_if(|_| !is_portuguese);
    Ok((&locale).into())
}

fn rules(arguments: &Arguments<'_>) -> Result<PluralRules> {
    let create =
        if arguments.text(1)? == "ordinal" { PluralRules::try_new_ordinal } else { PluralRules::try_new_cardinal };
    Ok(create(plural_locale(arguments)?).expect("each locale has plural rules"))
}

fn name(category: PluralCategory) -> Value {
    Value::from(match category {
        PluralCategory::Zero => "zero",
        PluralCategory::One => "one",
        PluralCategory::Two => "two",
        PluralCategory::Few => "few",
        PluralCategory::Many => "many",
        PluralCategory::Other => "other",
    })
}

pub(super) fn plural(arguments: &Arguments<'_>) -> Result<Value> {
    let (number, exponent) = (decimal(&arguments.text(2)?)?.absolute, arguments.number(3)? as u8);
    Ok(name(rules(arguments)?.category_for(PluralOperands::from_significand_and_exponent(&number, exponent))))
}

pub(super) fn plural_categories(arguments: &Arguments<'_>) -> Result<Value> {
    Ok(Value::array(rules(arguments)?.categories().map(name).collect()))
}

pub(super) fn plural_of_range(arguments: &Arguments<'_>) -> Result<Value> {
    let ranges = PluralRulesWithRanges::try_new_cardinal(plural_locale(arguments)?);
    let category = |name: &str| PluralCategory::get_for_cldr_string(name).unwrap_or(PluralCategory::Other);
    let (start, end) = (category(&arguments.text(1)?), category(&arguments.text(2)?));
    Ok(name(ranges.expect("each locale has plural rules").resolve_range(start, end)))
}
