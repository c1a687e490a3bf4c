// Finds the advice of docs/operations/trouble.md for what a node or a command says.

export interface Advice {
  meaning: string;
  todo: string;
}

interface Row extends Advice {
  /** Matches the messages that the row is about. */
  patterns: RegExp[];
  /** The node's state that the row is about. */
  state?: string;
}

/** Reads the tables of the page that have a message, its meaning, and what to do. */
export function readAdvice(page: string): Row[] {
  return page.split("\n").flatMap((line) => {
    const cells = line.split(/(?<!\\)\|/).slice(1, -1).map((cell) => cell.trim());
    if (cells.length !== 3 || cells[0] === "" || /^-+$/.test(cells[0]!)) return [];
    const [about, meaning, todo] = cells as [string, string, string];
    const patterns = [...about.matchAll(/"([^"]+)"/g)].map(([, text]) => patternOf(text!));
    const state = about.match(/^`([a-z]+)`$/)?.[1];
    return patterns.length > 0 || state ? [{ meaning: plain(meaning), todo: plain(todo), patterns, state }] : [];
  });
}

/** Returns the advice for a message, or else for a node's state. */
export const adviceFor = (rows: Row[], state: string, message = ""): Advice | undefined =>
  (message && rows.find(({ patterns }) => patterns.some((pattern) => pattern.test(message)))) || rows.find((row) => row.state === state);

/** In the texts of the page, `…` stands for anything, and `N`, `n1` and `n2` for numbers and names. */
function patternOf(text: string) {
  const escaped = text.replace(/[.*+?^${}()|[\]\\]/g, "\\$&");
  return new RegExp(escaped.replace(/…/g, ".*").replace(/\bN\b/g, "\\S+").replace(/\bn\d\b/g, "\\S+").replace(/\b\d+\b/g, "\\d+"));
}

/** Removes the marks of Markdown. A link to another page keeps the page's name. */
const plain = (text: string) =>
  text.replace(/\[([^\]]+)\]\(([\w-]+\.md)?[^)]*\)/g, (_, label: string, page?: string) => (page ? `${label} (docs/${page})` : label)).replace(/`/g, "");
