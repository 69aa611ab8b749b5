# Option types for durations and sizes: a number in the unit that the key's suffix names, or a string with a unit.
{ lib }:
let
  inherit (lib) types;

  # Checks only the outline of a string: a number first and a unit last. Blixard parses it.
  orString =
    title: number:
    types.either number (types.strMatching "[0-9].*[A-Za-z]" // { description = title; })
    // {
      description = "${title}, or ${number.description}";
    };

  bytesPer = {
    "" = 1;
    k = 1000;
    m = 1000 * bytesPer.k;
    g = 1000 * bytesPer.m;
    t = 1000 * bytesPer.g;
    p = 1000 * bytesPer.t;
    ki = 1024;
    mi = 1024 * bytesPer.ki;
    gi = 1024 * bytesPer.mi;
    ti = 1024 * bytesPer.gi;
    pi = 1024 * bytesPer.ti;
  };
in
{
  inherit orString;
  duration = orString ''duration such as "90s"'';
  size = orString ''size such as "4GiB"'';

  # Converts the value of `option` to MiB and rounds up, like `Unit::parse` in Rust. Use it only for sizes that
  # microvm.nix needs during evaluation.
  toMebibytes =
    option: value:
    let
      parts = builtins.match "0*([0-9]+)([.][0-9]+)? *([kmgtp]i?)?b?" (lib.toLower value);
      part = index: toString (builtins.elemAt parts index);
      # Nix has no other parser for fractions. With the exponent it returns a float, which cannot overflow.
      bytes = builtins.fromJSON "${part 0}${part 1}e0" * bytesPer.${part 2};
    in
    if !lib.isString value then
      value
    else if lib.stringLength value <= 64 && parts != null && bytes < 1.0e18 then
      (builtins.floor bytes + bytesPer.mi - 1) / bytesPer.mi
    else
      throw ''${option}: invalid value "${value}", expected a whole number of MiB, or a size such as "4GiB"'';
}
