// Expressions with the globals, each with its value. `app.test.ts` checks them in the engine, and `oracle.js`
// checks that Node.js agrees. A case gets the function that formats the arguments of `console.log`.

const bytes = (...values) => new Uint8Array(values);
const decode = (label, values, options) => new TextDecoder(label, options).decode(bytes(...values));
const pairs = (init) => [...new URLSearchParams(init)];

/** Returns the name of the error that `action` throws. */
function thrown(action) {
  try {
    return `no error, but ${action()}`;
  } catch (error) {
    return error.name;
  }
}

/** Decodes one byte at a time. */
function stream(label, values) {
  const decoder = new TextDecoder(label);
  return values.map((byte) => decoder.decode(bytes(byte), { stream: true })).join("") + decoder.decode();
}

function changed(href, change) {
  const url = new URL(href);
  change(url);
  return url.href;
}

function cycle() {
  const value = { name: "a" };
  return Object.assign(value, { self: value, twice: [value, value] });
}

class Point {
  x = 1;
}

const FULL = "HTTPS://ann:p%40ss@Bücher.Example:8443/a/./b/../c d?q=ä b&r#f g";
const PARTS = ["origin", "protocol", "username", "password", "host", "hostname", "port", "pathname", "search", "hash"];

export const cases = {
  TextEncoder: [
    [() => [...new TextEncoder().encode("aä€😀\0")], [97, 195, 164, 226, 130, 172, 240, 159, 152, 128, 0]],
    [() => [...new TextEncoder().encode("\ud800a")], [239, 191, 189, 97]],
    [() => [new TextEncoder().encode().length, ...new TextEncoder().encode(12)], [0, 49, 50]],
    [() => new TextEncoder().encodeInto("a😀b", new Uint8Array(4)), { read: 1, written: 1 }],
    [() => new TextEncoder().encodeInto("a😀b", new Uint8Array(5)), { read: 3, written: 5 }],
  ],
  TextDecoder: [
    [() => decode("UTF8", [97, 0, 195, 164, 240, 159, 152, 128]), "a\0ä😀"],
    [() => decode("utf-8", [239, 187, 191, 97]) + decode("utf-8", [239, 187, 191], { ignoreBOM: true }), "a\ufeff"],
    [() => decode("utf-8", [97, 255, 226, 130, 98, 237, 160, 128, 192, 128]), "a��b�����"],
    [() => thrown(() => decode("utf-8", [226, 130], { fatal: true })), "TypeError"],
    [() => stream("utf-8", [239, 187, 191, 240, 159, 152, 128, 239, 187, 191, 226]), "😀\ufeff�"],
    [() => decode("utf-16", [255, 254, 228, 0, 61, 216, 0, 222]) + decode("utf-16be", [0, 228]), "ä😀ä"],
    [() => stream("utf-16le", [61, 216, 0, 222, 0, 222, 97, 0, 97]), "😀�a�"],
    [() => [new TextDecoder(" Latin1 ").encoding, decode("iso-8859-1", [97, 228, 255])], ["windows-1252", "aäÿ"]],
    [() => stream("windows-1252", [128, 129, 147, 159, 160]), "€\x81“Ÿ\xa0"],
    [() => new TextDecoder().decode(new DataView(bytes(97, 98, 99).buffer, 1, 1)), "b"],
    [() => new TextDecoder().decode(bytes(97, 98).buffer) + new TextDecoder().decode(), "ab"],
    [
      () => [thrown(() => new TextDecoder("nope")), thrown(() => new TextDecoder().decode("a"))],
      ["RangeError", "TypeError"],
    ],
  ],
  URL: [
    [() => String(new URL(FULL)), "https://ann:p%40ss@xn--bcher-kva.example:8443/a/c%20d?q=%C3%A4%20b&r#f%20g"],
    [
      () => PARTS.map((part) => new URL("https://ann:pw@a.example:8/b?c#d")[part]),
      ["https://a.example:8", "https:", "ann", "pw", "a.example:8", "a.example", "8", "/b", "?c", "#d"],
    ],
    [() => PARTS.map((part) => new URL("mailto:a@b")[part]), ["null", "mailto:", "", "", "", "", "", "a@b", "", ""]],
    [() => JSON.stringify(new URL("../x?\n1", new URL("http://0x7f.1:80/a/b/c"))), '"http://127.0.0.1/a/x?1"'],
    [() => new URL("http://[0:0::1]\\a").href, "http://[::1]/a"],
    [
      () => ["/a", "http://", "http://a b", "http://a:99999", "a:b"].map((url) => URL.canParse(url)),
      [false, false, false, false, true],
    ],
    [
      () => [thrown(() => new URL("nope")), thrown(() => new URL("http://a", "nope")), URL.parse("nope")],
      ["TypeError", "TypeError", null],
    ],
    [
      () => changed("http://a/", (url) => Object.assign(url, { protocol: "https", hostname: "b", port: 8 })),
      "https://b:8/",
    ],
    [
      () => changed("http://a/", (url) => Object.assign(url, { pathname: "x?y", search: "a b#", hash: "#h" })),
      "http://a/x%3Fy?a%20b%23#h",
    ],
    [
      () => changed("http://a/", (url) => Object.assign(url, { username: "a@", password: ":", host: "b:1" })),
      "http://a%40:%3A@b:1/",
    ],
    [
      () => changed("http://a:1/", (url) => Object.assign(url, { port: "x", protocol: "1", hostname: "" })),
      "http://a:1/",
    ],
    [() => thrown(() => changed("http://a/", (url) => (url.href = "nope"))), "TypeError"],
    [() => changed("http://a/?b=%20#h", (url) => url.searchParams.append("c", "&ä")), "http://a/?b=+&c=%26%C3%A4#h"],
    [() => changed("http://a/?b", (url) => url.searchParams.delete("b")), "http://a/"],
    [
      () => changed("http://a/?b", (url) => [url.searchParams, (url.search = "c=1")][0].set("d", 2)),
      "http://a/?c=1&d=2",
    ],
    [() => [...new URL("http://a/??b=1").searchParams], [["?b", "1"]]],
    [() => Object.prototype.toString.call(new URL("a:b")), "[object URL]"],
  ],
  URLSearchParams: [
    [
      () => pairs("?a=1+2&&b&=c&d=e=f&%C3%A4=%2B"),
      [
        ["a", "1 2"],
        ["b", ""],
        ["", "c"],
        ["d", "e=f"],
        ["ä", "+"],
      ],
    ],
    [
      () => pairs("a=100%&b=%zz%ff%41&c=%EF%BB%BF"),
      [
        ["a", "100%"],
        ["b", "%zz�A"],
        ["c", "\ufeff"],
      ],
    ],
    [
      () => String(new URLSearchParams({ "a b": "!'()~*-._\n%20", n: 1, s: "\ud800" })),
      "a+b=%21%27%28%29%7E*-._%0A%2520&n=1&s=%EF%BF%BD",
    ],
    [() => pairs(new URLSearchParams(new Map([["a", "1"]]))), [["a", "1"]]],
    [() => [thrown(() => pairs([["a"]])), thrown(() => pairs(["ab"]))], ["TypeError", "TypeError"]],
    [() => changed("a:?b=1&a=2&b=3&a=1", (url) => url.searchParams.sort()), "a:?a=2&a=1&b=1&b=3"],
    [() => changed("a:?b=1&a=2&b=3", (url) => url.searchParams.set("b", "x")), "a:?b=x&a=2"],
    [() => changed("a:?b=1&b=3", (url) => url.searchParams.delete("b", "1")), "a:?b=3"],
    [
      () =>
        [new URLSearchParams("a=1&a=2")].flatMap((all) => [
          all.get("a"),
          all.get("b"),
          all.getAll("a"),
          all.has("a", "3"),
          all.size,
        ]),
      ["1", null, ["1", "2"], false, 2],
    ],
    [() => [new URLSearchParams("a=1&b=2")].flatMap((all) => [...all.keys(), ...all.values()]), ["a", "b", "1", "2"]],
  ],
  base64: [
    [() => [btoa("a\xff"), atob(" Yf8 ")], ["Yf8=", "a\xff"]],
    [() => [thrown(() => btoa("€")), thrown(() => atob("*"))], ["InvalidCharacterError", "InvalidCharacterError"]],
  ],
  structuredClone: [
    [
      (format) => format(structuredClone([1n, -0, undefined, new Date(0), /a/gi, Object(1)])),
      "[ 1n, -0, undefined, 1970-01-01T00:00:00.000Z, /a/gi, [Number: 1] ]",
    ],
    [
      (format) => format(structuredClone(new Map([[{ a: 1 }, new Set([new Point()])]]))),
      "Map(1) { { a: 1 } => Set(1) { { x: 1 } } }",
    ],
    [
      () =>
        [cycle()].flatMap((old) =>
          [structuredClone(old)].flatMap((copy) => [copy === old, copy.self === copy, copy.twice[1] === copy]),
        ),
      [false, true, true],
    ],
    [
      () => [structuredClone(bytes(1, 2, 3).subarray(1))].flatMap((copy) => [[...copy], copy.buffer.byteLength]),
      [[2, 3], 3],
    ],
    [
      () =>
        [structuredClone(new RangeError("no", { cause: [1] }))].flatMap((copy) => [
          copy instanceof RangeError,
          copy.message,
          copy.cause,
        ]),
      [true, "no", [1]],
    ],
    [() => Object.keys(structuredClone(JSON.parse('{"__proto__": {"a": 1}}'))), ["__proto__"]],
    [
      () => [bytes(7).buffer].flatMap((old) => [structuredClone(old, { transfer: [old] }).byteLength, old.byteLength]),
      [1, 0],
    ],
    [
      () =>
        [{ f() {} }, Symbol(), new WeakMap(), Promise.resolve()].map((value) => thrown(() => structuredClone(value))),
      Array(4).fill("DataCloneError"),
    ],
  ],
  console: [
    [(format) => format("a", 1, 2n, null, undefined, Symbol("s"), ["b"]), "a 1 2n null undefined Symbol(s) [ 'b' ]"],
    [
      (format) => format("%s: %d, %i, %f, %j, %O%c %% %s", "a", "1.5", 1.5, "2.5x", { a: 1 }, "b", "color"),
      "a: 1.5, 1, 2.5, {\"a\":1}, 'b' % %s",
    ],
    [(format) => format("100%% %s") + format(), "100%% %s"],
    [
      (format) => format({ a: {}, "b-c": [], 1: "it's\n", d: "'\"", e: '\\"' }),
      "{ '1': \"it's\\n\", a: {}, 'b-c': [], d: `'\"`, e: '\\\\\"' }",
    ],
    [
      (format) => format(new Point(), Point, cycle, [() => {}], async function wait() {}),
      "Point { x: 1 } [class Point] [Function: cycle] [ [Function (anonymous)] ] [AsyncFunction: wait]",
    ],
    [(format) => format(bytes(1, 2), new Set(), new Date(NaN)), "Uint8Array(2) [ 1, 2 ] Set(0) {} Invalid Date"],
    [
      (format) =>
        format({
          get a() {
            throw new Error("called");
          },
        }),
      "{ a: [Getter] }",
    ],
    [(format) => format([[[[[[1]]]]]]), "[ [ [ [ [ [Array] ] ] ] ] ]"],
    [(format) => format(Array(102).fill(0)).slice(-24), "0, 0, ... 2 more items ]"],
    [(format) => format(new TypeError("no")).split("\n")[0], "TypeError: no"],
    [(format) => format(cycle()).includes("self: [Circular"), true],
  ],
  "dates and letters": [
    [
      () => [new Date(2026, 6, 1, 12).toISOString(), new Date("2026-07-01T12:00").getHours()],
      ["2026-07-01T12:00:00.000Z", 12],
    ],
    [() => [new Date("2026-07-01T12:00+02:00").getHours(), new Date(1e12).getTimezoneOffset() + 1], [10, 1]],
    [() => [new Date(-1e13).getFullYear(), new Date(1e13).getHours()], [1653, 17]],
    [() => ["ÄI".toLocaleLowerCase(), "ßi".toLocaleUpperCase("de"), "e\u0301".normalize()], ["äi", "SSI", "é"]],
  ],
};
