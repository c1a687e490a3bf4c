// Finds out whether the nodes serve another version of this page. They send a page's id in the header
// `Server-Timing: page;desc="ID"`.

/** Returns a function that asks for the page at `url`, and says whether that is another one than the open page. */
export function watchPage(url: string): () => Promise<boolean> {
  // Some browsers hide the header on pages without `https:`. Then the first answer stands for the open page.
  const [loaded] = performance.getEntriesByType("navigation") as Partial<PerformanceNavigationTiming>[];
  let open = loaded?.serverTiming?.find(({ name }) => name === "page")?.description;
  return async () => {
    const index = await fetch(url, { method: "HEAD", cache: "no-store" }).catch(() => undefined);
    const served = index?.headers.get("server-timing")?.match(/page;desc="(.*?)"/)?.[1];
    open ??= served;
    return served !== undefined && served !== open;
  };
}
