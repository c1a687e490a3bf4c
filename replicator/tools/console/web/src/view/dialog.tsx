import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";

/** A modal dialog. A click beside it closes it. */
export function Dialog({ title, close, children }: { title: string; close: () => void; children: ComponentChildren }) {
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => dialog.current?.showModal(), []);
  const dismiss = () => dialog.current?.close();
  return (
    <dialog ref={dialog} aria-label={title} onClose={close} onPointerDown={({ target }) => target === dialog.current && dismiss()}>
      <div>
        <header>
          <h2>{title}</h2>
          <button type="button" class="icon-button" aria-label="Close (Esc)" title="Close (Esc)" onClick={dismiss}>
            <svg class="icon" viewBox="0 0 24 24" aria-hidden="true">
              <path d="M6 6l12 12M18 6L6 18" />
            </svg>
          </button>
        </header>
        {children}
      </div>
    </dialog>
  );
}
