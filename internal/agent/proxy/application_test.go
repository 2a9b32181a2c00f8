package proxy

import (
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/fairlead-platform/fairlead/view"
)

func TestShortNames(t *testing.T) {
	tcp := func(name string) view.Service {
		return service(name, view.Attributes{Protocol: view.TCP}, tcpInstance(t, name+".1"))
	}
	web := service("shop-web-api", view.Attributes{Tags: []view.Tag{{Name: "next"}}}, httpInstance(t, "shop-web-api.1"))
	b := newTestbed(t, tcp("db"), tcp("shop-db"), tcp("blog-db"), tcp("cache"), tcp("mail"), web)
	member := func(application string, aliases map[string]string) *testCaller {
		c := b.caller(application + "-worker")
		c.cfg.Application, c.cfg.Aliases = application, aliases
		return c
	}
	shop := member("shop", map[string]string{"pg.corp.test": "shop-db", "cache": "shop-cache", "printer": "shop-printer"})
	blog, wiki := member("blog", nil), member("wiki", nil)
	for _, c := range []struct {
		caller     *testCaller
		name, want string
	}{
		{shop, "db", "shop-db.1"},
		{shop, "DB.fairlead.internal", "shop-db.1"},
		{shop, "shop-db", "shop-db.1"},
		{shop, "pg.corp.test", "shop-db.1"},
		{blog, "db", "blog-db.1"},
		{blog, "pg.corp.test", "error"},
		{wiki, "db", "db.1"},
		{shop, "mail", "mail.1"},
		{shop, "cache", "error"}, // its own is not deployed yet
	} {
		if got, _ := c.caller.greeting(c.name + ":5432"); got != c.want {
			t.Errorf("%s calls %s and reaches %s, want %s", c.caller.cfg.Application, c.name, got, c.want)
		}
	}
	if got := get(shop.transport(), "http://web_api/"); got != "shop-web-api.1" {
		t.Errorf("web_api reaches %s", got)
	}
	for name, want := range map[string]string{"next---web_api": "next---shop-web-api", "printer": "shop-printer"} {
		if got := shop.lookUp(name, dns.TypeA); got != b.addresses.assign(want).String() {
			t.Errorf("%s = %s, want the address of %s", name, got, want)
		}
	}
}

// A cached view of db does not show that the application lacks its own.
func TestShortNames_DoNotFallBackWithoutDirectory(t *testing.T) {
	b := newTestbed(t, service("db", view.Attributes{Protocol: view.TCP}))
	c := b.caller("shop-web")
	c.cfg.Application, b.started = "shop", time.Time{}
	b.directory.Store(nil)
	if got := c.lookUp("db.fairlead.internal", dns.TypeA); got != "SERVFAIL" {
		t.Errorf("db = %s, want SERVFAIL", got)
	}
}
