// The page's service worker: shows notifications that arrive while the page is closed. SetWebPush in chat.proto has their
// format.

// Safari ends a subscription after three pushes that show nothing. Browsers that are built on Chromium name Safari's
// engine too, and on iOS all have it.
const mustShowEachPush = /AppleWebKit/.test(navigator.userAgent) && !/Chrom(e|ium)\//.test(navigator.userAgent);

addEventListener("push", (event) => {
  const [conversation, id, title, ...text] = event.data.text().split("\n");
  const show = async () => {
    const pages = await clients.matchAll({ type: "window" });
    if (!mustShowEachPush && pages.some(({ focused }) => focused)) return;
    // The page may have shown the same message already. Then the tag prevents a second notification.
    await registration.showNotification(title, { body: text.join("\n"), tag: id, icon: "icon.svg", data: { url: `#/c/${conversation}` } });
  };
  event.waitUntil(show());
});

// The rest is the nodes' worker: it opens the page at another node if this one is dead, and handles clicks.
importScripts("replicator-worker.js");
