import { useEffect, useState } from "preact/hooks";

import { chat } from "../app";
import { save } from "../chat/export";
import { readFile } from "../chat/files";
import type { File } from "../generated/chat/v1/chat_pb";
import { useAction } from "./action";
import { Icon } from "./icons";
import { useLoad } from "./load";
import { Dialog } from "./panel";
import { visible } from "./text";

/** Media types that are shown as pictures. All other files are only offered for download, because senders may lie. */
const PICTURES = new Set(["image/png", "image/jpeg", "image/gif", "image/webp", "image/avif"]);

export const sizeText = (bytes: number) =>
  bytes < 1_000_000 ? `${Math.ceil(bytes / 1_000)} KB` : `${(bytes / 1_000_000).toFixed(1)} MB`;

interface Props {
  messageId: bigint;
  file: File;
}

export const Attachment = (props: Props) => (PICTURES.has(props.file.mediaType) ? <Picture {...props} /> : <Download {...props} />);

function Picture({ messageId, file }: Props) {
  const { value: content, status } = useLoad([messageId], () => readFile(chat.value!.client, messageId, file.mediaType));
  /** Empty until the picture is decoded, and undefined if that has failed. */
  const [url, setUrl] = useState<string | undefined>("");
  const [isLarge, enlarge] = useState(false);
  useEffect(() => {
    if (!content) return;
    const src = URL.createObjectURL(content);
    // Wait until the browser knows the size of the picture, so that the messages below it move only once.
    Object.assign(new Image(), { src }).decode().then(() => setUrl(src), () => setUrl(undefined));
    return () => URL.revokeObjectURL(src);
  }, [content]);
  const name = visible(file.name);
  if (url === undefined) return <Download {...{ messageId, file }} />;
  if (!url) {
    return (
      <div class="picture waiting">
        <bdi>{name}</bdi>
        {status}
      </div>
    );
  }
  return (
    <>
      <button type="button" class="picture" onClick={() => enlarge(true)} title={name}>
        <img src={url} alt={name} />
      </button>
      {isLarge && (
        <Dialog title={name} class="large" close={() => enlarge(false)}>
          <img src={url} alt={name} />
          <button type="button" onClick={() => save(file.name, content!)}>
            Download
          </button>
        </Dialog>
      )}
    </>
  );
}

function Download({ messageId, file }: Props) {
  const action = useAction(`Downloading ${file.name} (#${messageId})`);
  const download = async () => save(file.name, await readFile(chat.value!.client, messageId, "application/octet-stream"));
  return (
    <>
      <button type="button" class="file" aria-disabled={action.isRunning} onClick={() => action.start(download)}>
        <Icon name="file" />
        <span>
          <bdi>{visible(file.name)}</bdi>
          <small>{sizeText(Number(file.bytes))}</small>
        </span>
      </button>
      {action.status}
    </>
  );
}
