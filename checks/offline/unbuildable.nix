# Settings that evaluate but that blixardd rejects: each `value` must fail to build, with `expectedError` in its log.
inputs:
let
  inherit (import ./machines.nix inputs) node;
  case = settings: expectedError: {
    value = (node { inherit settings; }).config.system.build.toplevel;
    inherit expectedError;
  };
in
{
  misspelt-key = case { cluster.advertize = "alpha:7440"; } "cluster.advertize";
  misspelt-table = case { evalution.time_limit_s = 5; } "evalution";
  invalid-duration = case { builder.timeout_s = "4GiB"; } "builder.timeout_s: invalid value \"4GiB\"";
  collector-without-port = case { tracing.endpoint = "http://127.0.0.1"; } "has no valid port";
  invalid-value = case { storage.data_dir = "blixard"; } "storage.data_dir: blixard is not an absolute path";
}
