package install

import (
	"encoding/base64"
	"net/netip"
	"strings"
	"testing"
)

const emptyServer = `system=Linux
architecture=x86_64
name=Web-2.example.com
systemd=252
package=deb
free=9000000
listening=0016
address=127.0.0.1
address=203.0.113.7
address=10.0.0.7
address=10.0.0.7
`

// running returns the lines of a server on which a role runs with the given configuration.
func running(role, config string) string {
	return "enabled=" + role + "\nactive=" + role + "\nconfig." + role + "=" + base64.StdEncoding.EncodeToString([]byte(config)) + "\n"
}

func TestPlan_ConfiguresOrRefuses(t *testing.T) {
	t.Parallel()
	https := Request{ACMEEmail: "ops@example.com"}
	join := Request{Join: netip.MustParseAddrPort("10.0.0.5:7700")}
	advertise := func(ip string) Request { return Request{Advertise: netip.MustParseAddr(ip)} }
	const public = "# mine\ngateway: :80\nhttps: ':443'\nacme-email: ops@example.com\n"
	for _, tc := range []struct {
		rule            string
		server          string // lines that replace or add to those of emptyServer
		request         Request
		config, refusal string
	}{
		{rule: "a new server serves HTTP", config: `gateway: ":80"` + "\n"},
		{rule: "and HTTPS with an address", request: https, config: "gateway: \":80\"\nhttps: \":443\"\nacme-email: \"ops@example.com\"\n"},
		{rule: "a repetition changes nothing", server: running("up", public) + "listening=0050\nlistening=01BB", request: https, config: public},
		{rule: "an upgrade opens no port", server: running("up", "isolate: true\n"), config: "isolate: true\n"},
		{
			rule: "a setting replaces its whole entry", server: running("up", "trusted-proxy:\n  - 10.0.0.0/8\n#api: x\nisolate: true"),
			request: Request{Settings: []Setting{{"trusted-proxy", "[]"}}}, config: "trusted-proxy: []\n#api: x\nisolate: true\n",
		},
		{
			rule: "a private address lets others join", server: running("up", "api: :7700\n"), request: advertise("10.0.0.7"),
			config: "api: :7700\nadvertise: \"10.0.0.7\"\nhost-listen: \"10.0.0.7:7702\"\n",
		},
		{
			rule: "a host uses its only private address", server: "reaches=yes", request: join,
			config: "advertise: \"10.0.0.7\"\nname: \"web-2\"\ncontrol: [\"10.0.0.5:7700\"]\n",
		},
		{rule: "but does not choose among several", server: "reaches=yes\naddress=172.17.0.1", request: join, refusal: "10.0.0.7, 172.17.0.1"},
		{rule: "it must reach the first server", request: join, refusal: "cannot connect to 10.0.0.5:7700"},
		{rule: "instances are not put on a public address", request: advertise("203.0.113.7"), refusal: "not a private address"},
		{rule: "nor on another machine's", request: advertise("10.0.0.9"), refusal: "does not have the address"},
		{rule: "port 80 must be free", server: "listening=0050", refusal: "listens on port 80"},
		{rule: "so must a port that an upgrade adds", server: running("up", "gateway: :80\n") + "listening=01BB", request: https, refusal: "port 443"},
		{rule: "the disk must have room", server: "free=500000", refusal: "488 MiB free"},
		{rule: "systemd must be recent", server: "systemd=241", refusal: "systemd 244"},
		{rule: "there must be a package manager", server: "package=", refusal: "neither apt-get nor dnf"},
		{rule: "and a supported processor", server: "architecture=riscv64", refusal: "Linux on riscv64"},
		{rule: "a host does not become a cluster", server: running("host", ""), refusal: "already a host"},
		{rule: "nor a cluster a host", server: running("up", "") + "reaches=yes", request: join, refusal: "cluster of its own"},
		{rule: "the result must be YAML", request: Request{Settings: []Setting{{"region", "[x"}}}, refusal: "would be invalid"},
		{rule: "that the service can read", request: Request{Settings: []Setting{{"region", "!x"}}}, refusal: "begins with !"},
	} {
		p, err := tc.request.Plan(parseMachine(emptyServer + tc.server))
		switch {
		case tc.refusal != "" && (err == nil || !strings.Contains(err.Error(), tc.refusal)):
			t.Errorf("%s: error = %v, want one with %q", tc.rule, err, tc.refusal)
		case tc.refusal == "" && (err != nil || string(p.config) != tc.config):
			t.Errorf("%s: got %v and\n%s\nwant\n%s", tc.rule, err, p.config, tc.config)
		}
	}
}
