import { expect, start, test } from "replicator/test";

import app from "./app";

/** Starts a run with the first version of a step, and wakes it with the second. Returns its result. */
async function migrate(step: string) {
  const service = start(app);
  await service.sql`create table prices (id integer primary key, cents, tax); insert into prices values (1, 100, 19);
    create table fees as select 1 id, 7 tax`;
  await service.anonymous.begin({ name: "migrating", text: step });
  await service.advance({ ms: 0 });
  await service.sql`alter table prices rename cents to new_cents; alter table prices rename to new_prices;
    alter table fees rename to new_fees; create view fees as select * from new_fees`;
  // A swap resets the variable that selects the version.
  await service.swap();
  await service.advance({ ms: 1 });
  return (await service.anonymous.find({ id: "it" })).result;
}

for (const [step, result] of Object.entries({
  reorderedLoop: [6, 8],
  twoWrites: "written",
  twoReads: [7, 1],
  untyped: { tax: 7 },
  allTypes: [{ g: null }],
  edgeValues: "number,-Infinity,9007199254740993,0,255,0.1",
  addedOptional: { a: 1 },
  retyped: ["undefined object false", "bigint object false"],
  swappedWrites: "written",
})) {
  test(`a run goes on after a migration: ${step}`, async () => expect(await migrate(step)).toEqual(result));
}

for (const [step, fault] of Object.entries({
  addedNullable: "no column b, but a",
  renamedOptional: "no column b, but a",
  otherTable: 'where the run did "select notes',
  swappedTables: 'where the run did "select prices',
  swappedSteps: 'would repeat "insert new_prices"',
})) {
  test(`a run fails rather than get a wrong result: ${step}`, () => expect(migrate(step)).rejects.toThrow(fault));
}
