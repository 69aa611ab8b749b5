# A web server that stands in for a guest. Its page has its version, its client and the request's head.
#
# Usage: guest.pl VERSION
#   A WebSocket upgrade echoes every byte.
#   GET /healthz succeeds only with a name in its Host header, as an application with a list of hosts does.
use strict;
use warnings;
use Digest::SHA qw(sha1_base64);
use IO::Socket::INET;

my ($version) = @ARGV;
$SIG{CHLD} = "IGNORE";
my $listener = IO::Socket::INET->new(LocalPort => 8000, Listen => 128, ReuseAddr => 1) or die "cannot listen: $!";
while (1) {
    my $client = $listener->accept or next;
    next if fork;
    $/ = "\r\n\r\n";
    while (my $head = <$client>) {
        read($client, my $body, $1) if $head =~ /^content-length: (\d+)/mi;
        if ($head =~ /^sec-websocket-key: (\S+)/mi) {
            my $accept = sha1_base64("${1}258EAFA5-E914-47DA-95CA-C5AB0DC85B11");
            syswrite($client, "HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: $accept=$/");
            while (sysread($client, my $bytes, 4096)) { syswrite($client, $bytes) }
            last;
        }
        my $status = $head =~ m{^GET /healthz} && $head !~ /^host: [a-z]/mi ? 400 : 200;
        my $page = sprintf("page %s %s\npeer %s\n%s", $version, $client->sockhost, $client->peerhost, $head =~ s/\r//gr);
        syswrite($client, "HTTP/1.1 $status OK\r\nContent-Type: text/plain\r\nContent-Length: " . length($page) . $/ . ($head =~ /^HEAD/ ? "" : $page));
    }
    exit;
}
