# Requests a page over a new connection every 10 ms, without retries. Prints each page, or "failed" and the reason.
#
# Usage: client.pl ADDRESS:PORT
use strict;
use warnings;
use IO::Socket::INET;

$| = 1;
$SIG{ALRM} = sub { die "no page within 5 s\n" };
$SIG{PIPE} = "IGNORE";
while (1) {
    my $page = eval {
        alarm 5;
        my $socket = IO::Socket::INET->new($ARGV[0]) or die "cannot connect: $!\n";
        syswrite($socket, "GET / HTTP/1.0\r\n\r\n");
        (grep { /^page / } <$socket>)[0] // die "the response has no page\n";
    };
    alarm 0;
    print $page // "failed at " . localtime() . ": $@";
    select(undef, undef, undef, 0.01);
}
