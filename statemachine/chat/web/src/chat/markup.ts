// Finds code, quotes, bold words, links and mentions in a text. Everything else stays as it was typed.

/** Consecutive lines of a text. */
export interface Block {
  kind: "text" | "code" | "quote";
  text: string;
  /** The word after the opening ``` of code. It is usually a language, but may be the first line, so it is shown. */
  label?: string;
}

/** Part of a block that isn't code. */
export interface Span {
  kind: "text" | "code" | "bold" | "link" | "mention";
  text: string;
}

/** Code between ``` and ```, with its label. */
const FENCED = /\n?```(?:([\w+#.-]*)[ \t]*\n)?([^]+?)\n?```[ \t]*\n?/g;
/** Each alternative reads a character at most a few times, so that no text can block the page. */
const SPANS = /`(?<code>[^`\n]+)`|\*\*(?=[^\s*])(?<bold>[^*\n]*[^*\s])\*\*(?!\w)|(?<link>https?:\/\/[\p{L}\p{N}[][^\s<>"]{0,2000})/u;
/** Characters after a link that belong to the sentence. */
const AFTER_LINK = /[.,;:!?'’”»*`)\]}]/;

/** Splits a text into its blocks. */
export function blocksOf(text: string): Block[] {
  const blocks: Block[] = [];
  let end = 0;
  for (const fenced of text.matchAll(FENCED)) {
    blocks.push(...paragraphs(text.slice(end, fenced.index)), { kind: "code", label: fenced[1], text: fenced[2] });
    end = fenced.index + fenced[0].length;
  }
  return [...blocks, ...paragraphs(text.slice(end))];
}

/** Separates quotes, whose lines begin with "> ", from other lines. */
function paragraphs(text: string): Block[] {
  const blocks: Block[] = [];
  for (const line of text ? text.split("\n") : []) {
    const last = blocks.at(-1);
    const isQuote = line.startsWith("> ") || (line === ">" && last?.kind === "quote");
    const [kind, content] = isQuote ? (["quote", line.slice(2)] as const) : (["text", line] as const);
    if (last?.kind === kind) last.text += `\n${content}`;
    else blocks.push({ kind, text: content });
  }
  return blocks;
}

/** Splits the text of a block. `names` are the names that the message mentions. */
export function spansOf(text: string, names: readonly string[] = []): Span[] {
  const spans: Span[] = [];
  const add = (kind: Span["kind"], part: string) => part && spans.push({ kind, text: part });
  let end = 0;
  for (const found of text.matchAll(patternFor(names))) {
    const { code, bold, link, mention } = found.groups!;
    const isWithinWord = /\w/.test(text[found.index - 1] ?? "");
    if (found.index < end || (isWithinWord && !code)) continue;
    add("text", text.slice(end, found.index));
    end = found.index + found[0].length;
    if (link) {
      const address = withoutEnd(link);
      end -= link.length - address.length;
      add("link", address);
    } else if (code) add("code", code);
    else if (bold) add("bold", bold);
    else add("mention", mention);
  }
  add("text", text.slice(end));
  return spans;
}

function patternFor(names: readonly string[]) {
  // The longest name comes first, because another one may be its beginning.
  const escaped = [...names].sort((a, b) => b.length - a.length).map((name) => name.replace(/[\\^$.*+?()[\]{}|/]/g, "\\$&"));
  const mention = escaped.length > 0 ? `|(?<mention>@(?:${escaped.join("|")}))(?!\\w)` : "";
  return new RegExp(SPANS.source + mention, "giu");
}

/** Removes the punctuation after a link, but not the closing bracket of an opening one in it. */
function withoutEnd(link: string) {
  let open = link.split("(").length - link.split(")").length;
  let end = link.length;
  for (; AFTER_LINK.test(link[end - 1]); end -= 1) {
    if (link[end - 1] === ")" && open++ >= 0) break;
  }
  return link.slice(0, end);
}

/** Returns a text without its markup, in one line, for previews. */
export function plainText(text: string) {
  const shown = (block: Block) => (block.kind === "code" ? [block.label, block.text].filter(Boolean).join(" ") : spansOf(block.text).map((span) => span.text).join(""));
  return blocksOf(text).map(shown).join(" ");
}
