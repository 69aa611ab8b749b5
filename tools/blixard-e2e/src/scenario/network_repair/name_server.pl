# A name server that knows www.example.org and nas.lan, both at 192.0.2.99.
#
# Usage: name_server.pl ADDRESS udp|tcp answers|slow|silent|fails|denies
use strict;
use warnings;
use IO::Socket::IP;

my ($address, $protocol, $mode) = @ARGV;
my @listen = $protocol eq "tcp" ? (Listen => 16) : ();
my $socket = IO::Socket::IP->new(LocalHost => $address, LocalPort => 53, Proto => $protocol, @listen) or die $@;

sub reply {
    my ($query) = @_;
    my $question = substr($query, 12, index($query, "\0", 12) - 7);
    my $is_known = $mode ne "denies" && $question =~ /^(\x03www\x07example\x03org|\x03nas\x03lan)\0/;
    my $code = $mode eq "fails" ? 2 : $is_known ? 0 : 3;
    my $answer = $code == 0 && $question =~ /\0\x01..$/s ? pack("nnnNnC4", 0xc00c, 1, 1, 60, 4, 192, 0, 2, 99) : "";
    select(undef, undef, undef, 1.3) if $mode eq "slow";
    return substr($query, 0, 2) . pack("n5", 0x8180 | $code, 1, $answer ? 1 : 0, 0, 0) . $question . $answer;
}

while ($protocol eq "tcp") {
    my $client = $socket->accept;
    while (read($client, my $length, 2)) {
        read($client, my $query, unpack("n", $length));
        print $client pack("n/a", reply($query));
    }
}
while ($socket->recv(my $query, 512)) {
    $socket->send(reply($query)) if $mode ne "silent";
}
