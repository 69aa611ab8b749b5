# A guest whose page is its argument. As "sign-in", it admits only the cookie session=ok.
use strict;
use IO::Socket::INET;

$SIG{CHLD} = "IGNORE";
$/ = "\r\n\r\n";
my $page = shift;
exit 3 if $page eq "broken";
my $server = IO::Socket::INET->new(LocalPort => 8000, Listen => 64, ReuseAddr => 1) or die;
while (1) {
    my $client = $server->accept or next;
    next if fork;
    my $head = <$client> or exit;
    my $status = $page eq "sign-in" && $head !~ /session=ok/ ? 401 : 200;
    my $body = $head =~ /^HEAD/ ? "" : "$page\n";
    print $client "HTTP/1.1 $status -\r\nConnection: close\r\nContent-Length: ", length $body, "\r\n\r\n$body";
    exit;
}
