import { thrown } from "./thrown";

const PARTS = "href origin protocol username password host hostname port pathname search hash".split(" ");
const parts = (url: URL | null) => url && PARTS.map((part) => Reflect.get(url, part));
const pairs = (init: unknown) => [...new URLSearchParams(init as string)];

function changed(href: string, change: (url: URL) => unknown) {
  const url = new URL(href);
  change(url);
  return [parts(url), [...url.searchParams]];
}

export const absoluteUrls = () =>
  [
    ["HTTPS://ann:p%40ss@Bücher.Example:8443/a/./b/../c d?q=ä b&r#f g", "https://ann:pw@a.example:8/b?c#d"],
    ["mailto:a@b", "http://[0:0::1]\\a", " ws:a:80/%2E%2e/b/.?'#`\n", "app://:a@b@Ü:1?'#", "blob:https://a:443/b"],
    ["file:////server/share", "file://localhost/D|/../a", "file://d:/a", "app:/a/..//b", "app://"],
    ["nope", "http://a:+1", "app://a@", "app://:1", "file://a:1", "file://a@b", "http://[::1"],
  ].map((urls) => urls.map((url) => parts(URL.parse(url))));

export const relativeUrls = () =>
  ["https://u@a:1/b/c?d#e", "file://server/D:/b/c", "app://a/b/c"].map((base) =>
    ["", "?", "#x", "x", "../../../x", "/x", "\\x", "//x", "///x/y", "https:x", "E|/x"].map(
      (url) => new URL(url, base),
    ),
  );

export const urlAsText = () => [
  JSON.stringify(new URL("../x?\n1", new URL("http://0x7f.1:80/a/b/c"))),
  String(new URL("#c", "a:b?q")),
  Object.prototype.toString.call(new URL("a:b")),
];

export const invalidUrls = () => [
  ["/a", "http://", "http://a b", "http://a:99999", "a:b"].map((url) => URL.canParse(url)),
  [() => new URL("nope"), () => new URL("http://a", "nope"), () => new URL("c", "a:b")].map(thrown),
  thrown(() => (new URL("http://a/").href = "nope")),
];

export const setters = () =>
  ["http://a/", "http://a:1/", "ws://u@a:443/b?c#d", "app://a/b", "file:///a", "mailto:a@b"].map((href) =>
    [
      { protocol: "https", hostname: "b", port: 8 },
      { pathname: "x?y", search: "a b#", hash: "#h" },
      { username: "a@", password: ":", host: "b:1" },
      { port: "x", protocol: "1", hostname: "" },
      { port: "", pathname: "", search: "", hash: "" },
      { protocol: "wss:", host: "b/c", hostname: "c:2", pathname: "//x" },
    ].map((values) => changed(href, (url) => Object.assign(url, values))),
  );

export const parametersOfUrl = () => [
  changed("http://a/?b=%20#h", (url) => url.searchParams.append("c", "&ä")),
  changed("http://a/?b", (url) => url.searchParams.delete("b")),
  changed("http://a/??b=1", (url) => url.searchParams.size),
  changed("http://a/#?", (url) => [url.searchParams.set("b", "$&"), (url.pathname = "c")]),
  changed("http://a/", (url) => [url.searchParams.set("b", "1"), (url.href = "http://c/?d=%20")]),
  changed("http://a/?b", (url) => {
    const { searchParams } = url;
    url.search = "c=1";
    searchParams.set("d", 2 as never);
  }),
];

export const newParameters = () => [
  pairs("?a=1+2&&b&=c&d=e=f&%C3%A4=%2B"),
  pairs("a=100%&b=%zz%ff%41&c=%EF%BB%BF"),
  String(new URLSearchParams({ "a b": "!'()~*-._\n%20", n: 1 as never, s: "\ud800" })),
  pairs(new URLSearchParams(new Map([["a", "1"]]) as never)),
  [thrown(() => pairs([["a"]])), thrown(() => pairs(["ab"]))],
];

/** Makes every three changes in a row, and reads everything after each. */
export function changesOfParameters() {
  const changes: ((all: URLSearchParams) => void)[] = [
    (all) => all.sort(),
    (all) => all.set("b", "x"),
    (all) => all.append("b", "1"),
    (all) => all.delete("b", "1"),
    (all) => all.delete("b"),
  ];
  const series = changes.flatMap((first) =>
    changes.flatMap((second) => changes.map((third) => [first, second, third])),
  );
  return series.map((steps) => {
    const url = new URL("a:?b=1&a=2&b=3&a=1");
    const all = url.searchParams;
    return steps.map((change) => {
      change(all);
      return [url.href, all.get("b"), all.getAll("b"), all.has("b"), all.has("b", "3"), all.size];
    });
  });
}

export function iterators() {
  const all = new URLSearchParams("a=1&b=2&c=3");
  const keys = all.keys();
  const [first] = keys;
  const seen = [first, [...keys], [...all.values()], String(keys)];
  all.forEach((value, name) => [seen.push(value), all.delete(name)]);
  return [seen, String(all)];
}
