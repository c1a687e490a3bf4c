import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";

import type { Place } from "../chat/change";
import type { Chat } from "../chat/chat";
import { type Draft, isEmpty, joined } from "../chat/drafts";
import { contentOf, holdFile, type LocalFile } from "../chat/local-files";
import { plainText } from "../chat/markup";
import type { Entry } from "../chat/outbox";
import { fitted } from "../chat/picture";
import { sizeText } from "./attachment";
import { filesIn, useDroppedFiles } from "./dropped";
import { IconButton } from "./icons";
import { useLoad } from "./load";
import { useMentions } from "./mentions";
import { Name, visible } from "./text";

/** The servers' size limit for files. */
const FILE_BYTES_MAX = 4 << 20;
/** The `keyCode` of keys that an input method has used. Safari sends them after the composition has ended. */
const USED_BY_INPUT_METHOD = 229;
/** Whether Enter sends the message. On phones it starts a new line, and only the button sends. */
const hasKeyboard = matchMedia("(pointer: fine)");

/** Says that something is too large. The sizes are exact, because rounded sizes can be equal. */
const tooLarge = (what: string, bytes: number, max: number) => `${what} has ${bytes.toLocaleString()} bytes, and the limit is ${max.toLocaleString()}.`;

/** Moves a failed message or edit from the outbox to the draft. */
export function returnToDraft(chat: Chat, place: Place, { key, change }: Entry) {
  const { text, files, replyTo, edit } = chat.drafts.get(place);
  if (change.kind === "edit") {
    chat.drafts.update(place, { text: joined(text, edit?.text), edit: { messageId: change.messageId, text: change.text } });
  } else if (change.kind === "post") {
    chat.drafts.update(place, { text: joined(change.text, text), files: change.file ? [change.file, ...files] : files, replyTo: change.replyTo ?? replyTo });
  }
  chat.outbox.remove(key);
}

interface Props {
  chat: Chat;
  place: Place;
  /** A text that was refused. It returns to the input field if that is empty. */
  refused?: Entry;
  /** Called after the user has sent a new message. */
  sent: () => void;
  editLast: () => void;
}

/** The input field, which shows and changes the conversation's draft. */
export function Composer({ chat, place, refused, sent, editLast }: Props) {
  const input = useRef<HTMLTextAreaElement>(null);
  const picker = useRef<HTMLInputElement>(null);
  const [problem, setProblem] = useState("");
  // Handlers read the draft anew, because two events can precede the next rendering.
  const current = () => chat.drafts.get(place);
  const update = (fields: Partial<Draft>) => chat.drafts.update(place, fields);
  const draft = current();
  const { edit: editing, replyTo } = draft;
  const [text, files] = editing ? [editing.text, []] : [draft.text, draft.files];
  const placeholder = `Message ${visible(place.name)}`;

  useEffect(() => {
    if (editing || replyTo || hasKeyboard.matches) input.current?.focus();
  }, [editing?.messageId, replyTo?.messageId]);
  useLayoutEffect(() => {
    const { style, scrollHeight } = resized(input.current!);
    style.height = `${scrollHeight}px`;
  }, [text]);
  useLayoutEffect(() => {
    if (!refused || !isEmpty(current())) return;
    returnToDraft(chat, place, refused);
    setProblem(`Not sent: ${refused.error}`);
  }, [refused?.key]);

  const change = (text: string) => {
    update(editing ? { edit: { ...editing, text } } : { text });
    setProblem("");
  };
  const cancel = () => update(editing ? { edit: undefined } : { replyTo: undefined });
  const mentions = useMentions(chat, place, input, change);

  const addFile = (file: File, originalSize?: number) => update({ files: [...current().files, { ...holdFile(file, chat.store.isPersistent), originalSize }] });
  const attach = async (chosen: readonly File[]) => {
    const problems = [];
    for (const original of chosen) {
      const file = await fitted(original, FILE_BYTES_MAX).catch(() => original);
      if (file.size === 0) problems.push(`${file.name} is empty.`);
      else if (file.size > FILE_BYTES_MAX) problems.push(tooLarge(file.name, file.size, FILE_BYTES_MAX));
      else addFile(file, file === original ? undefined : original.size);
    }
    setProblem(problems.join(" "));
    input.current?.focus();
  };
  const isDropping = useDroppedFiles(editing ? undefined : attach);

  const [textBytes, textBytesMax] = [new TextEncoder().encode(text).length, Number(chat.details.value?.textBytesMax ?? Infinity)];
  const isTooLong = textBytesMax > 0 && textBytes > textBytesMax;
  const toFile = () => {
    addFile(new File([text], "message.txt", { type: "text/plain" }));
    change("");
  };
  const submit = () => {
    const { text, files: [file, ...others], replyTo, edit } = current();
    if (isTooLong || !(edit ? edit.text.trim() : text.trim() || file)) return;
    if (edit) {
      chat.outbox.add(place, { kind: "edit", ...edit });
      update({ edit: undefined });
    } else {
      chat.outbox.add(place, { kind: "post", text, replyTo, file });
      for (const file of others) chat.outbox.add(place, { kind: "post", text: "", file });
      chat.drafts.discard(place);
      sent();
    }
    setProblem("");
    input.current?.focus();
  };
  const press = (event: KeyboardEvent) => {
    if (event.isComposing || event.keyCode === USED_BY_INPUT_METHOD || mentions.press(event)) return;
    if (event.key === "Enter" && !event.shiftKey && (hasKeyboard.matches || event.ctrlKey || event.metaKey)) {
      event.preventDefault();
      submit();
    } else if (event.key === "Escape" && (editing || replyTo || files.length > 0)) {
      event.stopPropagation();
      update(editing ? { edit: undefined } : { replyTo: undefined, files: [] });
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
            {editing ? "Editing your message" : <>Replying to <b><Name of={replyTo!.from} /></b> <bdi>{visible(plainText(replyTo!.text)) || "A file"}</bdi></>}
          </span>
          <IconButton icon="close" label="Cancel (Esc)" onClick={cancel} />
        </div>
      )}
      {files.map((file) => (
        <Attached key={file.key} file={file} remove={() => update({ files: current().files.filter(({ key }) => key !== file.key) })} />
      ))}
      {problem && <p class="error" role="alert">{visible(problem)}</p>}
      {isTooLong && (
        <p class="error" role="alert">
          {tooLarge("This text", textBytes, textBytesMax)}{" "}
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
          onInput={(event) => (change(event.currentTarget.value), place.id && chat.contacts.type(place.id), mentions.look())}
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

/** A file of the draft. */
function Attached({ file, remove }: { file: LocalFile; remove: () => void }) {
  const { value: content, isDone } = useLoad([file.key], () => contentOf(file));
  const size = sizeText(file.size) + (file.originalSize ? `, made smaller from ${sizeText(file.originalSize)}` : "");
  return (
    <div class="about">
      <span>
        <bdi>{visible(file.name)}</bdi>
        {isDone && !content ? <small class="failed">This browser no longer has it. Please choose it again.</small> : <small>{size}</small>}
      </span>
      <IconButton icon="close" label={`Remove ${visible(file.name)}`} onClick={remove} />
    </div>
  );
}

/** Resets the height of a text field, so that `scrollHeight` is the height of its content. */
function resized(field: HTMLTextAreaElement) {
  field.style.height = "0";
  return field;
}
