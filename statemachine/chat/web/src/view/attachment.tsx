import { useEffect, useState } from "preact/hooks";

import { chat } from "../app";
import { readFile } from "../chat/files";
import type { File } from "../generated/chat/v1/chat_pb";
import { Icon } from "./icons";
import { Dialog } from "./panel";
import { visible } from "./text";

/** Media types that are shown as pictures. All other files are only offered for download, because senders may lie. */
const PICTURES = new Set(["image/png", "image/jpeg", "image/gif", "image/webp", "image/avif"]);

export const sizeText = (bytes: number) =>
  bytes < 1_000_000 ? `${Math.ceil(bytes / 1_000)} KB` : `${(bytes / 1_000_000).toFixed(1)} MB`;

/** Waits until the browser knows the size of a picture, so that the messages below it move only once. */
const decode = (url: string) => Object.assign(new Image(), { src: url }).decode();

export function Attachment({ messageId, file }: { messageId: bigint; file: File }) {
  const [isPicture, setPicture] = useState(PICTURES.has(file.mediaType));
  const [url, setUrl] = useState("");
  const [error, setError] = useState("");
  const load = async (type: string) => {
    try {
      return URL.createObjectURL(await readFile(chat.value!.client, messageId, type));
    } catch (error) {
      setError(String(error));
      return "";
    }
  };
  useEffect(() => {
    if (!isPicture) return;
    let shown = "";
    void load(file.mediaType).then(async (url) => {
      shown = url;
      if (url) await decode(url).then(() => setUrl(url), () => setPicture(false));
    });
    return () => URL.revokeObjectURL(shown);
  }, [messageId]);

  const save = async () => {
    const href = url || (await load("application/octet-stream"));
    if (!href) return;
    Object.assign(document.createElement("a"), { href, download: file.name }).click();
  };
  const name = visible(file.name);
  const [isLarge, enlarge] = useState(false);
  if (isPicture && !error) {
    return (
      <>
        <button type="button" class="picture" onClick={() => enlarge(url !== "")} title={name}>
          {url ? <img src={url} alt={name} /> : <span class="waiting">{name}</span>}
        </button>
        {isLarge && (
          <Dialog title={name} class="large" close={() => enlarge(false)}>
            <img src={url} alt={name} />
            <button type="button" onClick={save}>
              Download
            </button>
          </Dialog>
        )}
      </>
    );
  }
  return (
    <button type="button" class="file" onClick={save}>
      <Icon name="file" />
      <span>
        <bdi>{name}</bdi>
        <small>{error || sizeText(Number(file.bytes))}</small>
      </span>
    </button>
  );
}
