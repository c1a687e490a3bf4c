// Calls the module of statemachine/typescript/tests/refusals without a node, as clients can't tell a trap from a reply.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

const HEADER_BYTES = 64;
const TIME_OFFSET = 32;
const { exports } = new WebAssembly.Instance(new WebAssembly.Module(readFileSync(process.argv[2])));
const input = exports.rsm_input(1_000);
assert.equal(exports.rsm_init(input, 0), 0);

const read = (region) => Buffer.from(exports.memory.buffer, Number(region >> 32n), Number(BigInt.asUintN(32, region)));

function snapshot() {
  const chunk = read(exports.rsm_snapshot(1 << 20)).toString("hex");
  return chunk && chunk + snapshot();
}

function refuseAfter(way) {
  const buffer = Buffer.from(exports.memory.buffer, input, 1_000).fill(0);
  buffer.writeUInt32LE(HEADER_BYTES);
  buffer.writeBigInt64LE(1_800_000_000_000_000n, TIME_OFFSET);
  const length = buffer.write(JSON.stringify({ change: { way, refuses: true } }), HEADER_BYTES);
  return read(exports.rsm_apply(input, HEADER_BYTES + length)).toString();
}

const before = snapshot();
assert.match(refuseAfter("nothing"), /\{"error":"no"\}/);
assert.equal(snapshot(), before);
assert.throws(() => refuseAfter("variable"), WebAssembly.RuntimeError);
