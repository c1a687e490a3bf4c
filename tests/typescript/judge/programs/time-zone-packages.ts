// The packages with which programs compute in time zones, and write in languages.

import { TZDate, tz, tzName, tzOffset } from "@date-fns/tz";
import { addDays } from "date-fns/addDays";
import { format } from "date-fns/format";
import { startOfDay } from "date-fns/startOfDay";
import dayjs from "dayjs";
import timezone from "dayjs/plugin/timezone.js";
import utc from "dayjs/plugin/utc.js";
import i18next from "i18next";
import { DateTime, Duration, Info } from "luxon";

dayjs.extend(utc);
dayjs.extend(timezone);

const ZONES = ["UTC", "Europe/Berlin", "America/New_York", "Asia/Kolkata"];
/** In Berlin: the day before the clocks change, a time that doesn't exist, and one that exists twice. */
const TIMES = ["2024-03-30T12:00", "2024-03-31T02:30", "2024-10-27T02:30"];

export const luxonComputes = () =>
  [...ZONES, "UTC+3", "Europe/Atlantis"].flatMap((zone) =>
    TIMES.slice(0, 2).map((text) => {
      const time = DateTime.fromISO(text, { zone });
      return [time, time.plus({ days: 1 }), time.startOf("week"), time.isInDST, time.offsetNameShort, time.toHTTP()];
    }),
  );

export const luxonWritesAndReads = () =>
  ["en-US", "en-GB", "de", "fr"].map((locale) => {
    const time = DateTime.fromISO(TIMES[0], { zone: "Europe/Berlin", locale });
    return [
      [DateTime.DATE_SHORT, DateTime.TIME_24_SIMPLE, DateTime.DATETIME_HUGE].map((style) => time.toLocaleString(style)),
      time.toFormat("ccc, d MMMM yyyy G, h:mm a ZZZZZ"),
      DateTime.fromFormat(time.toFormat("d LLLL yyyy"), "d LLLL yyyy", { locale }),
      [time.localWeekday, time.isWeekend, Info.months("short", { locale }), DateTime.local().zoneName],
    ];
  });

export const luxonDurations = () =>
  ["en-US", "de", "fr", "pl"].map((locale) => {
    const base = DateTime.fromISO(TIMES[0], { locale });
    const duration = Duration.fromObject({ days: 1, hours: 5, minutes: 6 }, { locale });
    const later = base.plus(duration);
    return [
      duration.toFormat("hh:mm"),
      duration.toHuman(),
      later.toRelative({ base }),
      later.toRelativeCalendar({ base }),
    ];
  });

export const dayjsComputes = () =>
  ZONES.map((zone) => [
    TIMES.map((text) => dayjs.utc(text).tz(zone)).map((time) => [
      time.format(),
      time.startOf("day"),
      time.offsetName(),
    ]),
    [dayjs.tz(TIMES[0], zone), dayjs.tz(TIMES[1], zone), dayjs.tz.guess()],
  ]);

export const dateFnsComputes = () =>
  [...ZONES, "+05:45"].flatMap((zone) =>
    TIMES.map((text) => {
      const time = new TZDate(`${text}Z`, zone);
      return [addDays(time, 1), startOfDay(+time, { in: tz(zone) }), format(time, "PPpp xxx"), tzOffset(zone, time)];
    }),
  );

export const dateFnsWrites = () =>
  ZONES.map((zone) => {
    const time = new TZDate(2024, 9, 27, 2, 30, zone);
    return [`${time}`, time.toLocaleString("en-GB"), tzName(zone, time, "short")];
  });

export const i18nextWrites = () =>
  ["en", "pl", "fr"].map((lng) => {
    const forms = { item_one: "one", item_few: "few", item_many: "many", item_other: "other" };
    const order = "{{sum, currency(USD)}} {{day, datetime}} {{days, relativetime}} {{names, list}}";
    const mail = i18next.createInstance();
    mail.init({ lng, initAsync: false, resources: { [lng]: { translation: { ...forms, order } } } });
    return [
      [0, 1, 2, 5].map((count) => mail.t("item", { count })),
      mail.t("order", { sum: 1234.5, day: new Date(0), days: 3, names: ["a", "b"] }),
      mail.dir(),
    ];
  });
