{ python3Packages, writers }:
writers.writePython3Bin "app" {
  libraries = [ python3Packages.psycopg2 ];
  # Otherwise a long line would fail the build.
  doCheck = false;
} ./app.py
