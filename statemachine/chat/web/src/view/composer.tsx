import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";

import { plainText } from "../chat/markup";
import type { Outgoing, Quoted } from "../chat/outbox";
import { fitted } from "../chat/picture";
import type { Message } from "../generated/chat/v1/chat_pb";
import { sizeText } from "./attachment";
import { filesIn, useDroppedFiles } from "./dropped";
import { IconButton } from "./icons";
import { useMentions } from "./mentions";
import { Name, visible } from "./text";

/** The servers' size limit for files. */
const FILE_BYTES_MAX = 4 << 20;
/** The `keyCode` of keys that an input method has used. Safari sends them after the composition has ended. */
const USED_BY_INPUT_METHOD = 229;
/** Whether Enter sends the message. On phones it starts a new line, and only the button sends. */
const hasKeyboard = matchMedia("(pointer: fine)");

/** A message that was refused. */
export type Returned = Pick<Outgoing, "text" | "file" | "error">;

interface Props {
  /** Key of the draft in the local storage. */
  draftKey: string;
  placeholder: string;
  /** Maximum size of a text. 0 if it is unknown. */
  textBytesMax: number;
  replyTo?: Quoted;
  editing?: Message;
  returned?: Returned;
  /** Returns the names that can be mentioned. Only for groups. */
  members?: () => Promise<readonly string[]>;
  send: (text: string, files: readonly File[]) => void;
  /** Called to cancel a reply or an edit. */
  cancel: () => void;
  editLast: () => void;
  typed: () => void;
}

export function Composer({ draftKey, placeholder, textBytesMax, replyTo, editing, returned, members, send, cancel, editLast, typed }: Props) {
  const input = useRef<HTMLTextAreaElement>(null);
  const picker = useRef<HTMLInputElement>(null);
  const [text, setText] = useState("");
  const [files, setFiles] = useState<readonly File[]>([]);
  const [problem, setProblem] = useState("");

  useEffect(() => {
    setText(editing ? editing.text : (localStorage.getItem(draftKey) ?? ""));
    if (editing || replyTo || hasKeyboard.matches) input.current?.focus();
  }, [draftKey, editing?.id, replyTo?.messageId]);
  useLayoutEffect(() => {
    const { style, scrollHeight } = resized(input.current!);
    style.height = `${scrollHeight}px`;
  }, [text]);

  const change = (next: string) => {
    setText(next);
    setProblem("");
    if (editing) return;
    if (next) localStorage.setItem(draftKey, next);
    else localStorage.removeItem(draftKey);
  };
  useEffect(() => {
    if (!returned) return;
    change([returned.text, text].filter(Boolean).join("\n"));
    if (returned.file) setFiles([returned.file, ...files]);
    setProblem(`Not sent: ${returned.error}`);
  }, [returned]);
  const mentions = useMentions(input, members, change);

  const attach = async (chosen: readonly File[]) => {
    const fitting: File[] = [];
    for (const file of chosen) fitting.push(await fitted(file, FILE_BYTES_MAX).catch(() => file));
    const [wrong] = fitting.filter(({ size }) => size === 0 || size > FILE_BYTES_MAX);
    setFiles((before) => [...before, ...fitting.filter(({ size }) => size > 0 && size <= FILE_BYTES_MAX)]);
    setProblem(wrong ? `${visible(wrong.name)} has ${sizeText(wrong.size)}. A file may have 1 byte to ${sizeText(FILE_BYTES_MAX)}.` : "");
    input.current?.focus();
  };
  const isDropping = useDroppedFiles(editing ? undefined : attach);

  const textBytes = new TextEncoder().encode(text).length;
  const isTooLong = textBytesMax > 0 && textBytes > textBytesMax;
  const toFile = () => {
    setFiles([...files, new File([text], "message.txt", { type: "text/plain" })]);
    change("");
  };
  const submit = () => {
    if ((!text.trim() && files.length === 0) || isTooLong) return;
    send(text, files);
    change("");
    setFiles([]);
    input.current?.focus();
  };
  const press = (event: KeyboardEvent) => {
    if (event.isComposing || event.keyCode === USED_BY_INPUT_METHOD || mentions.press(event)) return;
    if (event.key === "Enter" && !event.shiftKey && (hasKeyboard.matches || event.ctrlKey || event.metaKey)) {
      event.preventDefault();
      submit();
    } else if (event.key === "Escape" && (editing || replyTo || files.length > 0)) {
      event.stopPropagation();
      setFiles([]);
      cancel();
    } else if (event.key === "ArrowUp" && text === "" && !editing) {
      event.preventDefault();
      editLast();
    }
  };
  return (
    <form class={`composer ${isDropping ? "dropping" : ""}`} onSubmit={(event) => (event.preventDefault(), submit())}>
      {(replyTo || editing) && (
        <div class="about">
          <span>
            {editing ? "Editing your message" : <>Replying to <b><Name of={replyTo!.from} /></b> <bdi>{visible(plainText(replyTo!.text))}</bdi></>}
          </span>
          <IconButton icon="close" label="Cancel (Esc)" onClick={cancel} />
        </div>
      )}
      {files.map((file) => (
        <div class="about" key={file}>
          <span>
            <bdi>{visible(file.name)}</bdi>, {sizeText(file.size)}
          </span>
          <IconButton icon="close" label={`Remove ${visible(file.name)}`} onClick={() => setFiles(files.filter((other) => other !== file))} />
        </div>
      ))}
      {problem && <p class="error" role="alert">{problem}</p>}
      {isTooLong && (
        <p class="error" role="alert">
          This text has {sizeText(textBytes)}, and a message may have {sizeText(textBytesMax)}.{" "}
          {!editing && (
            <button type="button" class="link" onClick={toFile}>
              Send it as a file
            </button>
          )}
        </p>
      )}
      {mentions.list}
      <div class="line">
        <IconButton icon="attach" label="Attach pictures or files" disabled={Boolean(editing)} onClick={() => picker.current?.click()} />
        <input ref={picker} type="file" multiple hidden onChange={({ currentTarget: { files } }) => (void attach([...files!]), (picker.current!.value = ""))} />
        <textarea
          ref={input}
          name="message"
          rows={1}
          value={text}
          dir="auto"
          placeholder={placeholder}
          aria-label={placeholder}
          {...mentions.field}
          onInput={(event) => (change(event.currentTarget.value), typed(), mentions.look())}
          onKeyDown={press}
          onPaste={(event) => {
            const pasted = filesIn(event.clipboardData);
            if (pasted.length > 0 && !editing) (event.preventDefault(), void attach(pasted));
          }}
        />
        <IconButton
          icon={editing ? "check" : "send"}
          class="primary"
          label={editing ? "Save (Enter)" : "Send (Enter)"}
          disabled={(!text.trim() && files.length === 0) || isTooLong}
          onClick={submit}
        />
      </div>
    </form>
  );
}

/** Resets the height of a text field, so that `scrollHeight` is the height of its content. */
function resized(field: HTMLTextAreaElement) {
  field.style.height = "0";
  return field;
}
