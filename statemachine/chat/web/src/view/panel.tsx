import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useRef } from "preact/hooks";

import { IconButton } from "./icons";

/** Gets the Back gesture of Android. TypeScript doesn't know it, because only Chromium has it. */
declare class CloseWatcher extends EventTarget {
  destroy(): void;
}

interface Props {
  title: string;
  class?: string;
  close: () => void;
  children: ComponentChildren;
}

/** Whether panels cover the conversation, because the window is narrow. */
export const isOverlay = matchMedia("(max-width: 60rem)");

/** A column beside a conversation. On a phone it covers the conversation. When it closes, its button has the focus again. */
export function Panel({ title, close, children }: Props) {
  useEffect(() => {
    const before = document.activeElement;
    return () => before instanceof HTMLElement && before.focus();
  }, []);
  useEffect(() => {
    if (!isOverlay.matches || typeof CloseWatcher === "undefined") return;
    const watcher = new CloseWatcher();
    watcher.addEventListener("close", close);
    return () => watcher.destroy();
  }, []);
  return (
    <aside class="panel" aria-label={title} onKeyDown={(event) => event.key === "Escape" && close()}>
      <header>
        <h3>{title}</h3>
        <IconButton icon="close" label="Close (Esc)" onClick={close} />
      </header>
      {children}
    </aside>
  );
}

/** A modal dialog. A click beside it closes it. */
export function Dialog({ title, class: more, close, children }: Props) {
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => dialog.current?.showModal(), []);
  return (
    <dialog
      ref={dialog}
      class={more}
      aria-label={title}
      onClose={close}
      // The second click of a double click that has opened the dialog doesn't count.
      onMouseDown={({ target, detail }) => target === dialog.current && detail < 2 && dialog.current?.close()}
    >
      <div>
        <header>
          <h2>{title}</h2>
          <IconButton icon="close" label="Close (Esc)" onClick={() => dialog.current?.close()} />
        </header>
        {children}
      </div>
    </dialog>
  );
}
