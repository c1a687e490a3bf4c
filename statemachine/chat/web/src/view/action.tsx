// The way to run an action that doesn't go through the outbox: one with a secret, such as a password, or one that
// changes no conversation. It can't be started twice, shows that it runs, and shows its outcome.

import { signal } from "@preact/signals";
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";

import { chat, lateOutcome } from "../app";
import { explain } from "../chat/client";
import { trouble } from "../net/nodes";
import { visible } from "./text";

/** The running actions, as `ACCOUNT NAME`. They outlast their forms, so a form that is opened again can't start them twice. */
const running = signal<ReadonlySet<string>>(new Set());

export interface Action {
  /** Runs a task, unless the action is running. The task may return a text that reports its success. */
  start(task: () => Promise<string | void>): void;
  isRunning: boolean;
  /** The progress, the success or the error. Render it beside the action's button. */
  status: ComponentChildren;
  /** Removes the last outcome from `status`. */
  reset(): void;
}

/** `name` identifies the action. It also introduces an outcome that arrives after the form was closed. */
export function useAction(name: string): Action {
  const [outcome, setOutcome] = useState<{ text: string; isError: boolean }>();
  const isMounted = useRef(true);
  useLayoutEffect(() => () => void (isMounted.current = false), []);
  const owner = chat.peek();
  const id = `${owner?.account} ${name}`;
  const start = async (task: () => Promise<string | void>) => {
    if (running.value.has(id)) return;
    running.value = new Set(running.value).add(id);
    setOutcome(undefined);
    const { text, isError } = await task().then(
      (text) => ({ text: text ?? "", isError: false }),
      (error) => ({ text: explain(error), isError: true }),
    );
    running.value = new Set([...running.value].filter((other) => other !== id));
    if (isMounted.current) setOutcome({ text, isError });
    else if (text && chat.peek() === owner) lateOutcome.value = { text: `${name}: ${text}`, isError };
  };
  const isRunning = running.value.has(id);
  const progress = (
    <p class="hint progress" role="status">
      {trouble.value ? "No server answers yet. Trying again…" : "One moment…"}
    </p>
  );
  const status = isRunning ? progress : outcome?.text && <Outcome {...outcome} />;
  return { start: (task) => void start(task), isRunning, status, reset: () => setOutcome(undefined) };
}

/** An error or a success. It scrolls into view, because a phone may show only a part of the form. */
export function Outcome({ text, isError = true }: { text: string; isError?: boolean }) {
  const element = useRef<HTMLParagraphElement>(null);
  useLayoutEffect(() => void element.current?.scrollIntoView({ block: "nearest" }), [text]);
  return (
    <p ref={element} class={isError ? "error" : "success"} role={isError ? "alert" : "status"}>
      {visible(text)}
    </p>
  );
}

/** Returns a form's submit handler. It starts the action with the form's fields, which stay filled in after an error. */
export const submitting = (action: Action, task: (field: (name: string) => string) => Promise<string | void>) => (event: SubmitEvent) => {
  event.preventDefault();
  const form = event.currentTarget as HTMLFormElement;
  const fields = new FormData(form);
  action.start(async () => {
    const success = await task((name) => (fields.get(name) as string | null) ?? "");
    form.reset();
    return success;
  });
};

/**
 * Drops the second click of a double click on a button. If the first click's action has already ended, the second click
 * would undo it, or hit the button that has moved there.
 */
export function ignoreDoubleClicks() {
  const drop = (event: MouseEvent) => {
    if (event.detail < 2 || !(event.target as Element).closest("button")) return;
    event.preventDefault();
    event.stopPropagation();
  };
  addEventListener("click", drop, { capture: true });
}
