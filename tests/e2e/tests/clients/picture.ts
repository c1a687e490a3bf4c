// Sends bytes to the service `album`, and checks each way by which they come back.
import { Album, type Page, Refused } from "./index.js";

declare const process: { argv: string[] };

function expectEqual(found: unknown, expected: unknown) {
  const show = (value: unknown) => JSON.stringify(value, (_, item) => (item instanceof Uint8Array ? `<${item}>` : item));
  if (show(found) !== show(expected)) throw new Error(`found ${show(found).slice(0, 500)}`);
}

const album = new Album(process.argv[2] ?? "");
const events = await album.subscribe("uploads");
const small = Uint8Array.of(251, 255);
await album.upload({ picture: [251, 255] });
expectEqual((await events.next()).value.event, { Uploaded: { head: small } });
await events.return();

const refused = await album.upload({ picture: small.subarray(1) }).catch((error: Refused) => error);
expectEqual(refused instanceof Refused && refused.error, { picture: Uint8Array.of(255) });

const page: Page = {
  cover: small,
  photos: [small, new Uint8Array()],
  stamps: { first: small },
  notes: [{ kind: "text", data: "AAAA" }, { kind: "file", data: small }],
  labels: ["AAAA", small],
};
expectEqual(await album.echo({ page }), page);

const picture = new Uint8Array(700_000).map((_, at) => at * 7);
await album.upload({ picture });
expectEqual(await album.picture(), picture);
const nested: Page = { ...page, notes: [{ kind: "file", data: picture }] };
expectEqual(await album.echo({ page: nested }), nested);
let stop = () => {};
expectEqual(await new Promise((resolve, reject) => (stop = album.picture.watch(resolve, reject))), picture);
stop();
