// Calls the module of statemachine/typescript/tests/refusals without a node, as clients can't tell a trap from a reply.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

const HEADER_BYTES = 64;
const { exports } = new WebAssembly.Instance(new WebAssembly.Module(readFileSync(process.argv[2])));
const input = exports.rsm_input(1_000);
assert.equal(exports.rsm_init(input, 0), 0);

function refuseAfter(way) {
  const buffer = Buffer.from(exports.memory.buffer, input, 1_000).fill(0);
  buffer.writeUInt32LE(HEADER_BYTES);
  const length = buffer.write(JSON.stringify({ change: { way, refuses: true } }), HEADER_BYTES);
  const region = exports.rsm_apply(input, HEADER_BYTES + length);
  return Buffer.from(exports.memory.buffer, Number(region >> 32n), Number(BigInt.asUintN(32, region))).toString();
}

assert.match(refuseAfter("nothing"), /\{"error":"no"\}/);
assert.throws(() => refuseAfter("variable"), WebAssembly.RuntimeError);
