//! Reads from ICU4X the names of months, weekdays, eras, day periods and time zones.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use icu_datetime::provider::{Baked, names::*, time_zones::*};
use icu_provider::prelude::*;
use icu_time::{
    Hour, TimeZone,
    provider::TimeZoneVariant,
    zone::{IanaParser, ZoneNameTimestamp},
};
use zerovec::ule::AsULE as _;

use crate::{Texts, join, load};

/// For each name width (abbreviated, wide, narrow): ICU4X's marker attribute, and the field length in a CLDR pattern.
const WIDTHS: [(&str, u8); 3] = [("3", 3), ("5", 4), ("4", 5)];
const MONTH_SECONDS: i64 = 30 * 86_400;

/// The most recent member zones of each metazone, a group of zones that share a name such as Central European Time.
static MEMBERS: LazyLock<BTreeMap<MetazoneId, BTreeSet<TimeZone>>> = LazyLock::new(|| {
    let (mut members, periods) = (BTreeMap::new(), icu_time::provider::Baked::SINGLETON_TIMEZONE_PERIODS_V1);
    for time in (0..12 * 70).map(|month| ZoneNameTimestamp::from_epoch_seconds(month * MONTH_SECONDS)) {
        let mut current = BTreeMap::<_, BTreeSet<_>>::new();
        for zone in IanaParser::new().iter() {
            if let Some((_, Some(metazone))) = periods.get(zone, time) {
                current.entry(metazone.id).or_default().insert(zone);
            }
        }
        members.extend(current);
    }
    members
});

/// Whether ICU4X has names for the language and script of `locale`, instead of falling back to the root locale.
pub(crate) fn has_names(locale: &DataLocale) -> bool {
    let weekdays = |locale| load::<DatetimeNamesWeekdayV1>(&Baked, locale, "5");
    weekdays(locale) != weekdays(&DataLocale::default())
}

/// Returns the sections for time zone names and calendars. The Gregorian calendar is always included, and other
/// calendars only if `has_patterns` is true for them.
pub(crate) fn sections(locale: &DataLocale, has_patterns: impl Fn(&str) -> bool) -> Vec<(&'static str, Texts)> {
    let mut sections = vec![
        ("gregory", names::<DatetimeNamesMonthGregorianV1, DatetimeNamesYearGregorianV1>(locale)),
        ("zones", short_zone_names(locale)),
        ("longZones", long_zone_names(locale)),
    ];
    if has_patterns("buddhist") {
        sections.push(("buddhist", names::<DatetimeNamesMonthBuddhistV1, DatetimeNamesYearBuddhistV1>(locale)));
    }
    if has_patterns("persian") {
        sections.push(("persian", names::<DatetimeNamesMonthPersianV1, DatetimeNamesYearPersianV1>(locale)));
    }
    sections.into_iter().map(|(name, texts)| (name, texts.expect("each locale has names"))).collect()
}

/// Returns a calendar's names of months, weekdays, eras and day periods, keyed by pattern letter and field length: `M4`
/// for `MMMM`.
fn names<Months, Eras>(locale: &DataLocale) -> Option<Texts>
where
    Months: DataMarker<DataStruct = MonthNames<'static>>,
    Eras: DataMarker<DataStruct = YearNames<'static>>,
    Baked: DataProvider<Months> + DataProvider<Eras>,
{
    let mut texts = Texts::new();
    for (width, length) in WIDTHS {
        for (month, weekday, width) in [('M', 'E', width), ('L', 'c', &format!("{width}s"))] {
            if let MonthNames::Linear(months) = load::<Months>(&Baked, locale, width)?.get() {
                texts.insert(format!("{month}{length}"), join(months.iter()));
            }
            texts.insert(format!("{weekday}{length}"), weekdays(locale, width)?);
        }
        if let YearNames::FixedEras(eras) = load::<Eras>(&Baked, locale, width)?.get() {
            texts.insert(format!("G{length}"), join(eras.iter()));
        }
        texts.extend([format!("a{length}"), format!("B{length}")].into_iter().zip(day_periods(locale, width)?));
    }
    Some(texts)
}

fn weekdays(locale: &DataLocale, width: &str) -> Option<String> {
    Some(join(load::<DatetimeNamesWeekdayV1>(&Baked, locale, width)?.get().names.iter()))
}

/// Returns two lists: the names for AM and PM, and the day period of each hour (such as "in the morning") followed by
/// the name for noon. The second list is empty if the locale has no day period rules.
fn day_periods(locale: &DataLocale, width: &str) -> Option<[String; 2]> {
    let periods = load::<DatetimeNamesDayperiodV1>(&Baked, locale, width)?;
    let mut names: Vec<_> = periods.get().names.iter().collect();
    let by_hour = periods.get().day_period_rules().map(|rules| {
        names[4] = &names[4][4..]; // The rules take four bytes before the first of these names.
        join((0..24_u8).flat_map(Hour::try_from).map(|hour| names[4 + rules.name_offset(hour)]).chain([names[2]]))
    });
    Some([names[..2].join("|"), by_hour.unwrap_or_default()])
}

/// Returns time zone names, keyed by metazone or zone id. The key for daylight saving time ends in `*`.
fn zone_names(names: &MetazoneSpecificNames<'_>) -> Texts {
    let key =
        |id: &str, variant| id.to_owned() + if variant == TimeZoneVariant::Standard.to_unaligned() { "" } else { "*" };
    let groups = names.defaults.iter().map(|(id, name)| (key(&{ id.0 }.to_string(), id.1), name));
    let zones = names.overrides.iter().map(|(id, name)| (key({ id.0 }.as_str(), id.1), name));
    groups.chain(zones).map(|(key, name)| (key, name.to_owned())).collect()
}

fn short_zone_names(locale: &DataLocale) -> Option<Texts> {
    let mut texts = zone_names(load::<TimezoneNamesSpecificShortV1>(&Baked, locale, "")?.get());
    let offsets = load::<TimezoneNamesEssentialsV1>(&Baked, locale, "")?;
    let TimeZoneEssentials { offset_pattern, offset_separator, .. } = offsets.get();
    texts.insert("offset".to_owned(), format!("{}|{offset_separator}", offset_pattern.interpolate(["#"])));
    Some(texts)
}

/// Returns the long time zone names, including names that ICU4X omits because they derive from a metazone's location,
/// such as "Japan Standard Time".
fn long_zone_names(locale: &DataLocale) -> Option<Texts> {
    let specific = load::<TimezoneNamesSpecificLongV1>(&Baked, locale, "")?;
    let standard = load::<TimezoneNamesStandardLongV1>(&Baked, locale, "")?;
    let places = load::<TimezoneNamesLocationsOverrideV1>(&Baked, locale, "")?;
    let common = load::<TimezoneNamesLocationsRootV1>(&Baked, locale, "")?;
    let (mut texts, places) = (zone_names(specific.get()), places.get());
    for (id, zones) in &*MEMBERS {
        let is_generic = specific.get().use_standard.binary_search(id).is_ok();
        if let Some(name) = standard.get().defaults.get(id).filter(|_| is_generic) {
            texts.insert(id.to_string(), name.to_owned());
        }
        let mut all = zones.iter().map(|zone| places.locations.get(zone).or_else(|| common.get().locations.get(zone)));
        let Some(place) = all.next()?.filter(|first| all.all(|other| other == Some(first))) else { continue };
        let winter = if is_generic { &places.pattern_generic } else { &places.pattern_standard };
        texts.entry(id.to_string()).or_insert_with(|| winter.interpolate([place]).to_string());
        if !is_generic {
            texts.entry(format!("{id}*")).or_insert_with(|| places.pattern_daylight.interpolate([place]).to_string());
        }
    }
    Some(texts)
}
