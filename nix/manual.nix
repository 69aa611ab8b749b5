# The documentation as a static site with search.
{
  runCommand,
  mdbook,
  python3,
  source,
}:
runCommand "blixard-manual" {
  nativeBuildInputs = [
    mdbook
    python3
  ];
} "python3 ${source}/docs/site/make_site.py $out"
