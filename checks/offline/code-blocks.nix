# The `nix` code blocks of a Markdown text. Each has its `line`, the `words` after `nix` in its fence, and its `code`.
{ lib }:
text:
let
  lines = lib.imap1 (number: line: { inherit number line; }) (lib.splitString "\n" text);
  infoOf = { line, ... }: builtins.match "[[:space:]]*```+nix([[:space:]].*)?" line;
  isFence = { line, ... }: builtins.match "[[:space:]]*```.*" line != null;
  block =
    fence:
    let
      rest = lib.drop fence.number lines;
      length = lib.lists.findFirstIndex isFence (lib.length rest) rest;
    in
    {
      line = fence.number;
      words = lib.remove "" (lib.splitString " " (toString (infoOf fence)));
      code = lib.concatLines (lib.catAttrs "line" (lib.take length rest));
    };
in
map block (lib.filter (line: infoOf line != null) lines)
