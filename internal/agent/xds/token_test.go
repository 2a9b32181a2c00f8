package xds_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestRevokedToken_EndsItsStream(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		const token = "a-token-of-the-shop"
		c.tokensFile = filepath.Join(t.TempDir(), "xds-tokens")
		write := func(text string) {
			if err := os.WriteFile(c.tokensFile, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		write("shop " + token)
		c.startAgent(t.TempDir(), "leader")
		x := c.connect("agent", delta, newNode(token, "a"))
		pass := func() {
			for range 4 {
				x.acceptAll()
				time.Sleep(10 * time.Second)
			}
			settle()
		}
		if pass(); x.err != nil {
			t.Fatalf("with a valid token, the stream ended with %v", x.err)
		}
		write("")
		if pass(); status.Code(x.err) != codes.Unauthenticated {
			t.Errorf("the stream ended with %v", x.err)
		}
	})
}
