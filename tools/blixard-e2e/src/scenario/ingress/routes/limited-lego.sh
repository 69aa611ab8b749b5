#!/bin/sh
# Behaves like lego 4.35 at a rate limit. The test hosts' older lego ends at once.
[ "$1" = --version ] && exec echo lego version 4.35.2
echo '2027/01/01 00:00:00 [WARN] retry: acme: error: 429 :: urn:ietf:params:acme:error:rateLimited :: too many certificates'
echo '2027/01/01 00:00:00 [DEBUG] POST /order (status: 429): retrying in 30h0m0s (5 left)'
exec sleep 600
