import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";

interface Props {
  title: string;
  /** Undefined while the dialog must stay open. */
  close?: () => void;
  children: ComponentChildren;
}

/** A modal dialog. Esc, or a click beside it, closes it. */
export function Dialog({ title, close, children }: Props) {
  const dialog = useRef<HTMLDialogElement>(null);
  const show = () => dialog.current?.showModal();
  useLayoutEffect(show, []);
  const dismiss = () => close && dialog.current?.close();
  // Browsers let a page prevent only the first Esc, so a dialog that must stay open is shown again. The second press of the
  // double click that has opened the dialog has a `detail` of 2.
  return (
    <dialog ref={dialog} aria-label={title} onClose={close ?? show} onMouseDown={({ target, detail }) => target === dialog.current && detail === 1 && dismiss()}>
      <div>
        <header>
          <h2>{title}</h2>
          <button type="button" class="icon-button" aria-label="Close (Esc)" title="Close (Esc)" disabled={!close} onClick={dismiss}>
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
