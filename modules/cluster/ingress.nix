# The options of `blixard.cluster` for the ingress.
{ lib, ... }:
let
  inherit (lib) mkOption types;

  optional =
    example: description:
    mkOption {
      type = types.nullOr types.str;
      default = null;
      inherit example description;
    };

  acme.options = {
    email = mkOption {
      type = types.str;
      example = "ops@example.org";
      description = "The contact address of the account.";
    };
    acceptTerms = mkOption {
      type = types.bool;
      default = false;
      description = "Whether you accept the certificate authority's terms of service. It must be true.";
    };
    server = mkOption {
      type = types.str;
      default = "https://acme-v02.api.letsencrypt.org/directory";
      description = "The URL of the ACME directory. A change orders every certificate again.";
    };
    caCertificate = optional (lib.literalExpression "builtins.readFile ./ca.pem") "The PEM certificates with which a private ACME server is verified.";
  };

  certificate.options = {
    secret = optional "admin/pem" "The secret with a certificate's chain and key in PEM. Nothing is ordered for it.";
    dnsProvider = optional "desec" "The provider for a DNS challenge, as `lego dnshelp` names it.";
    environmentSecret = optional "admin/dns" "The secret with the provider's variables, as lines of `NAME=VALUE`.";
    dnsResolver = optional "9.9.9.9:53" "The name server that lego asks, if the servers' own has another view of the zone.";
    skipPropagationCheck = mkOption {
      type = types.bool;
      default = false;
      description = "Whether lego goes on without asking the zone's own name servers for the record.";
    };
  };

  ingress.options = {
    acme = mkOption {
      type = types.nullOr (types.submodule acme);
      default = null;
      description = "The account with which certificates are ordered. Without it, domains have plain HTTP.";
    };
    certificates = mkOption {
      type = types.attrsOf (types.submodule certificate);
      default = { };
      description = "The certificates that do not come from an HTTP challenge, by domain. A wildcard also serves the names that it matches.";
    };
    nodes = mkOption {
      type = types.nullOr (types.listOf types.str);
      default = null;
      example = [ "alpha" ];
      description = "The nodes that may have the certificates' private keys. `null` stands for the servers.";
    };
    trustedProxies = mkOption {
      type = types.listOf types.str;
      default = [ ];
      example = [ "192.168.1.2" ];
      description = "The addresses and ranges of load balancers whose `X-Forwarded-For` and `X-Forwarded-Proto` count.";
    };
    plainHttp = mkOption {
      type = types.listOf types.str;
      default = [ ];
      example = [ "*.lan" ];
      description = "The domains that get no certificate, and are served in plain HTTP. A wildcard stands for every name below it.";
    };
  };
in
{
  options.blixard.cluster.ingress = mkOption {
    type = types.nullOr (types.submodule ingress);
    default = null;
    description = "The certificates of the ingress. Like the options for backups, it does not turn access control on.";
  };
}
