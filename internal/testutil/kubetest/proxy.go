package kubetest

import (
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"encoding/pem"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"regexp"
)

// Proxy puts a handler in front of the API server, which can count requests, refuse them or lose their replies.
// It returns a copy of a kubeconfig that uses it.
func (c *Cluster) Proxy(kubeconfig string, handle func(w http.ResponseWriter, r *http.Request, apiServer http.Handler)) string {
	c.t.Helper()
	target, err := url.Parse(c.URL)
	c.check(err)
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.Transport, proxy.ErrorLog = c.client.Transport, log.New(io.Discard, "", 0)
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { handle(w, r, proxy) }))
	server.EnableHTTP2 = true
	server.StartTLS()
	c.t.Cleanup(func() { server.Config.Close() }) // without waiting for watches

	text, err := os.ReadFile(kubeconfig)
	c.check(err)
	ca := base64.StdEncoding.EncodeToString(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
	text = regexp.MustCompile(`authority-data: ".*"`).ReplaceAllLiteral(text, []byte(`authority-data: "`+ca+`"`))
	return c.writeFile("kubeconfig-"+rand.Text(), bytes.Replace(text, []byte(c.URL), []byte(server.URL), 1))
}
