import { useEffect, useRef, useState } from "preact/hooks";

import { ask, change, type Command } from "../api";
import { ActionStatus, useAction } from "../view/action";
import { CommandText } from "../view/command";
import { useFollow } from "../view/load";
import { Tree } from "../view/tree";
import { answerOf, type Argument, fieldOf, type Method, requestOf, type Schema } from "./methods";

/** A form that calls a method, as any user. The page can follow the answer of a query while the data changes. */
export function MethodForm({ method, types }: { method: Method; types: Record<string, Schema> }) {
  const [texts, setTexts] = useState(new Map<string, string>());
  const [user, setUser] = useState("");
  const [followedCommand, follow] = useState<Command>();
  const followed = useFollow(followedCommand, 1);
  const call = useAction();
  const isQuery = method.kind === "query";
  const request = requestOf(method, types, texts);
  const isValid = typeof request === "string";
  const command = (...flags: string[]): Command => {
    if (!isValid) throw request;
    return [isQuery ? "query" : "call", ...(user ? [`--user=${user}`] : []), ...flags, request];
  };
  const output = followedCommand ? !followed.error && followed.outputs[0]?.output : call.done?.value;
  const answer = output ? answerOf(output) : undefined;
  const error = answer && "error" in answer ? answer.error : followedCommand && followed.error;
  // The form may fill its panel, which would hide the outcome below it.
  const outcome = useRef<HTMLDivElement>(null);
  useEffect(() => void outcome.current?.scrollIntoView({ block: "nearest" }), [call.done, answer === undefined, error]);
  return (
    <form
      class="method"
      onSubmit={(event) => {
        event.preventDefault();
        follow(undefined);
        void call.start((options) => (isQuery ? ask : change)(command(), options));
      }}
    >
      {method.doc && <p>{method.doc}</p>}
      {method.arguments.map((argument) => (
        <Input key={argument.name} argument={argument} types={types} text={texts.get(argument.name) ?? ""} setText={(text) => setTexts((texts) => new Map(texts).set(argument.name, text))} />
      ))}
      <label class="field">
        As user
        <input value={user} placeholder="yourself, or for example account:ann" onInput={({ currentTarget }) => setUser(currentTarget.value.trim())} />
      </label>
      <div class="row">
        <button type="submit" class="primary" disabled={call.isRunning}>
          {isQuery ? "Ask" : "Send"}
        </button>
        {isQuery && (
          <button type="button" aria-pressed={followedCommand !== undefined} disabled={!isValid && !followedCommand} onClick={() => follow(followedCommand ? undefined : command("--watch"))}>
            {followedCommand ? "Stop following" : "Follow the answer"}
          </button>
        )}
      </div>
      {!followedCommand && <ActionStatus action={call} />}
      {followedCommand && followed.notes.map((note, place) => <p key={place} class="hint">{note}</p>)}
      {error ? (
        <div ref={outcome} class="error" role="alert">
          {error}
        </div>
      ) : (
        answer && "value" in answer && (
          <div ref={outcome} class="json" role="status">
            <Tree value={answer.value} />
          </div>
        )
      )}
      {isValid && <CommandText command={command()} />}
    </form>
  );
}

interface InputProps {
  argument: Argument;
  types: Record<string, Schema>;
  text: string;
  setText: (text: string) => void;
}

function Input({ argument: { name, schema, required }, types, text, setText }: InputProps) {
  const { kind, choices } = fieldOf(schema, types);
  const isNumber = kind === "integer" || kind === "number";
  return (
    <label class="field">
      <span>
        {name} {!required && <small>optional</small>}
      </span>
      {choices.length > 0 && (
        <select required={required} value={text} onChange={({ currentTarget }) => setText(currentTarget.value)}>
          <option value="" />
          {choices.map((choice) => <option key={choice} value={choice}>{choice}</option>)}
        </select>
      )}
      {kind === "json" && (
        <textarea required={required} value={text} rows={2} placeholder="JSON" onInput={({ currentTarget }) => setText(currentTarget.value)} />
      )}
      {choices.length === 0 && kind !== "json" && (
        <input required={required && isNumber} inputMode={isNumber ? "decimal" : undefined} value={text} onInput={({ currentTarget }) => setText(currentTarget.value)} />
      )}
      {schema.description && <small>{schema.description}</small>}
    </label>
  );
}
