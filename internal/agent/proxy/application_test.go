package proxy

import (
	"net/netip"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/fairlead-platform/fairlead/view"
)

func TestShortNames(t *testing.T) {
	tcp := func(name, application string) view.Service {
		return service(name, view.Attributes{Protocol: view.TCP, Application: application}, tcpInstance(t, name+".1"))
	}
	web := service("shop-web-api", view.Attributes{Application: "shop", Tags: []view.Tag{{Name: "next"}}}, httpInstance(t, "shop-web-api.1"))
	b := newTestbed(t, tcp("db", ""), tcp("shop-db", "shop"), tcp("blog-db", "blog"), tcp("cache", ""), tcp("mail", ""), web,
		tcp("payments", ""), tcp("shop-payments", ""), tcp("eu-tax", ""), tcp("shop-eu-tax", "shop-eu"), tcp("shop-queue", ""))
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
		{shop, "DB.short.fairlead.internal", "shop-db.1"},
		{shop, "db.fairlead.internal", "db.1"},
		{shop, "cache.fairlead.internal", "cache.1"},
		{shop, "payments", "payments.1"}, // shop-payments is in no application
		{shop, "payments.short.fairlead.internal", "payments.1"},
		{shop, "payments.fairlead.internal", "payments.1"},
		{shop, "eu-tax", "eu-tax.1"}, // shop-eu-tax is in another
		{shop, "queue", "error"},
		{shop, "cache.short.fairlead.internal", "error"},
		{shop, "shop-db", "shop-db.1"},
		{shop, "pg.corp.test", "shop-db.1"},
		{blog, "db", "blog-db.1"},
		{blog, "pg.corp.test", "error"},
		{wiki, "db", "db.1"},
		{shop, "mail", "mail.1"},
		{shop, "cache", "error"}, // its own is not deployed yet
	} {
		fresh := member(c.caller.cfg.Application, c.caller.cfg.Aliases) // each may open only a few connections
		if got, _ := fresh.greeting(c.name + ":5432"); got != c.want {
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
	if got := c.lookUp("db.short.fairlead.internal", dns.TypeA); got != "SERVFAIL" {
		t.Errorf("db = %s, want SERVFAIL", got)
	}
}

// The directory alone decides, as when it comes from the cache and the control plane is down.
func TestShortNames_NeedNoView(t *testing.T) {
	b := newTestbed(t)
	c := b.caller("shop-web")
	c.cfg.Application = "shop"
	b.directory.Store(&view.Service{Attributes: view.Attributes{Directory: []view.DirectoryEntry{
		{Name: "shop-db", Application: "shop"}, {Name: "shop-payments"},
	}}})
	for name, want := range map[string]string{"db": "shop-db", "payments": "payments"} {
		if got := c.qualify(name); got != want {
			t.Errorf("%s stands for %s, want %s", name, got, want)
		}
	}
}

func TestPreview_ReachesOnlyItsOwnServices(t *testing.T) {
	tcp := func(name, application string) view.Service {
		return service(name, view.Attributes{Protocol: view.TCP, Application: application}, tcpInstance(t, name+".1"))
	}
	b := newTestbed(t, tcp("shop-a-db", "shop-a"), tcp("shop-db", "shop"), tcp("mail", ""))
	c := b.caller("shop-a-web")
	c.cfg.Application, c.cfg.Preview = "shop-a", true
	if got, _ := c.greeting("db:5432"); got != "shop-a-db.1" {
		t.Errorf("db reaches %s", got)
	}
	for _, name := range []string{"shop-db", "shop-db.fairlead.internal", "mail"} {
		if got := c.lookUp(name, dns.TypeA); got != "NXDOMAIN" {
			t.Errorf("%s = %s, want NXDOMAIN", name, got)
		}
	}
}

func TestBlockOutbound_LeavesOnlyTheApplication(t *testing.T) {
	tcp := func(name, application string) view.Service {
		return service(name, view.Attributes{Protocol: view.TCP, Application: application}, tcpInstance(t, name+".1"))
	}
	b := newTestbed(t, tcp("shop-db", "shop"), tcp("blog-db", "blog"), tcp("mail", ""))
	c := b.caller("shop-worker")
	c.cfg.Application, c.cfg.BlockOutbound = "shop", true
	if got, _ := c.greeting("db:5432"); got != "shop-db.1" {
		t.Errorf("db reaches %s", got)
	}
	for _, name := range []string{"blog-db", "mail.fairlead.internal", "example.com", "printer"} {
		if got := c.lookUp(name, dns.TypeA); got != "NXDOMAIN" {
			t.Errorf("%s = %s, want NXDOMAIN", name, got)
		}
	}
	conn, err := c.dialAddress(netip.AddrPortFrom(b.addresses.assign("mail"), 25))
	b.check(err)
	if got := readWord(conn); got != "error" {
		t.Errorf("the address of another service reaches %s", got)
	}
}
