#!/usr/libexec/python3
"""Stands in for json2x: `json2x toml|yaml [--unwrap KEY] INPUT OUTPUT` converts JSON."""

import argparse
import importlib
import json
from pathlib import Path

parser = argparse.ArgumentParser()
parser.add_argument("format", choices=["toml", "yaml"])
parser.add_argument("--unwrap")
parser.add_argument("input", type=Path)
parser.add_argument("output", type=Path)
arguments = parser.parse_args()

value = json.loads(arguments.input.read_text(encoding="utf-8"))
# Only the harness's Debian system has this library, so the type checker cannot follow an import statement.
toml = importlib.import_module("tomli_w")
# JSON is valid YAML.
dumps = toml.dumps if arguments.format == "toml" else json.dumps
text = dumps(value[arguments.unwrap] if arguments.unwrap else value)
arguments.output.write_text(text, encoding="utf-8")
