import { useEffect, useState } from "preact/hooks";

import { BASE } from "../address";
import { lateOutcome } from "../app";
import { hasStorageFailed } from "../chat/local-files";
import { isLive } from "../net/events";
import { watchPage } from "../net/page-version";
import { visible } from "./text";

/** How long the connection must be lost before the user is notified. A failover usually takes less time. */
const SHOW_AFTER_MS = 1_200;
const RELOAD_CHECK_MS = 60_000;
const isPageOld = watchPage(BASE);

/** The banners above the page. With `isStale`, the page can't follow the servers' version. */
export const LinkState = ({ isStale }: { isStale: boolean }) => (
  <div class="banners">
    <Connection isStale={isStale} />
    {hasStorageFailed.value && (
      <p class="link-state lost" role="alert">
        This browser's storage is full or blocked. What isn't sent yet may be lost if you close or reload the page.
      </p>
    )}
    {lateOutcome.value && (
      <p class={lateOutcome.value.isError ? "link-state failed" : "link-state"} role="alert">
        {visible(lateOutcome.value.text)}{" "}
        <button type="button" onClick={() => (lateOutcome.value = undefined)}>
          OK
        </button>
      </p>
    )}
  </div>
);

/** A banner if the connection is lost, or if the servers have another version. */
function Connection({ isStale }: { isStale: boolean }) {
  const [lostSince, setLostSince] = useState(0);
  const [seconds, setSeconds] = useState(0);
  const isOld = useNewerPage();
  useEffect(() => {
    if (isLive.value) return setLostSince(0);
    const began = Date.now();
    const timer = setInterval(() => {
      if (Date.now() - began < SHOW_AFTER_MS) return;
      setLostSince(began);
      setSeconds(Math.round((Date.now() - began) / 1_000));
    }, 500);
    return () => clearInterval(timer);
  }, [isLive.value]);
  if (lostSince) {
    return (
      <p class="link-state lost" role="status">
        Connecting again{seconds > 4 && ` for ${seconds} s`}… What you send is kept, and arrives once.
      </p>
    );
  }
  if (!isOld && !isStale) return null;
  return (
    <p class="link-state" role="status">
      {isStale ? "The chat has gone back to an earlier version. This page shows no new messages until you reload it." : "The chat has a new version."}{" "}
      <button type="button" onClick={() => location.reload()}>
        Reload
      </button>
    </p>
  );
}

/** Whether the nodes serve another version of the page than the open one. */
function useNewerPage() {
  const [isOld, setOld] = useState(false);
  useEffect(() => {
    const check = async () => setOld(await isPageOld());
    void check();
    const timer = setInterval(() => void (document.hidden || check()), RELOAD_CHECK_MS);
    return () => clearInterval(timer);
  }, [isLive.value]);
  return isOld;
}
