package compose

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// This file finds the places where one service names another.

var (
	// hostVariable matches the end of the name of a variable that holds a host, and may have a sibling for the port.
	hostVariable    = naming.LazyRegexp(`(?i)(HOSTS?|HOSTNAME|SERVER|ADDR|ADDRESS)$`)
	addressVariable = naming.LazyRegexp(`(?i)HOST|SERVER|ADDR|ENDPOINT|URL|URI|BROKER|UPSTREAM`)
	// address matches a URL up to its port, or HOST:PORT. It captures the scheme, the host and the port of the former,
	// and then the host and the port of the latter.
	address = naming.LazyRegexp(`(?i)([a-z][a-z0-9+]*)://(?:[^\s/]*@)?([\w.-]+)(?::(\d{1,5}))?|([\w.-]+):(\d{1,5})`)
	// wordBefore and wordAfter match the characters that would make an address a part of something else.
	wordBefore, wordAfter = naming.LazyRegexp(`[\w./-]`), naming.LazyRegexp(`[\w.@:-]`)
)

// call is a place where a service's settings name another as a host.
type call struct {
	to           *draft
	host, scheme string
	port         int  // zero if not given
	certain      bool // see [call.isCertainIn]
}

// addressesIn returns the addresses in text, as calls that lead nowhere yet.
func addressesIn(text string) (found []call) {
	for _, m := range address().FindAllStringSubmatchIndex(text, -1) {
		group := func(n int) string { return strings.ToLower(text[max(m[2*n], 0):max(m[2*n+1], 0)]) }
		before, after := text[max(m[0]-1, 0):m[0]], text[m[1]:min(m[1]+1, len(text))]
		c := call{scheme: group(1), host: group(2) + group(4)}
		c.port, _ = strconv.Atoi(group(3) + group(5))
		if c.standsAlone(before, after) {
			found = append(found, c)
		}
	}
	return found
}

func (c call) isURL() bool { return c.scheme != "" }

// standsAlone reports whether c is more than a part of a longer word, given the characters around it.
func (c call) standsAlone(before, after string) bool {
	if wordAfter().MatchString(after) {
		return false
	}
	return c.isURL() || !wordBefore().MatchString(before)
}

// origin is the kind of text in which an address was found.
type origin int

const (
	inCommandOrFile origin = iota
	inVariable
	inAddressVariable // one whose name says that it holds an address
)

// isPlausibleIn reports whether c is likely to be an address at all.
func (c call) isPlausibleIn(o origin) bool {
	const lowestUsualPort = 80 // a smaller number is more likely an image's tag
	switch {
	case c.isURL():
		return true
	case o == inAddressVariable:
		return c.port > 0
	}
	return c.port >= lowestUsualPort
}

// isCertainIn reports whether c can hardly be anything but an address.
func (c call) isCertainIn(o origin) bool {
	return o == inAddressVariable || o == inVariable && c.isURL()
}

// hostNames returns the names under which all services reach w in Compose, beginning with its own.
func (w *draft) hostNames() (names []string) {
	all := []string{w.Name, w.ContainerName}
	if !strings.Contains(w.Hostname, ".") { // a domain is usually the application's public name
		all = append(all, w.Hostname)
	}
	for _, network := range slices.Sorted(maps.Keys(w.Networks)) {
		all = append(all, cmp.Or(w.Networks[network], &types.ServiceNetworkConfig{}).Aliases...)
	}
	for _, name := range all {
		if name != "" {
			names = append(names, strings.ToLower(name))
		}
	}
	return names
}

// sharedHosts returns the services that all can name, by host name.
func sharedHosts(workloads []*draft) map[string]*draft {
	hosts := map[string]*draft{}
	for _, w := range workloads {
		for i, name := range w.hostNames() {
			if i == 0 || hosts[name] == nil {
				hosts[name] = w
			}
		}
	}
	return hosts
}

// hostsOf returns the services that w can name, by host name. The caller must not change it.
func (t *translator) hostsOf(w *draft) map[string]*draft {
	if len(w.Links) == 0 {
		return t.hosts
	}
	hosts := maps.Clone(t.hosts)
	for _, link := range w.Links {
		if name, alias, ok := strings.Cut(link, ":"); ok && t.find(name) != nil {
			hosts[strings.ToLower(alias)] = t.find(name)
		}
	}
	return hosts
}

// findCalls searches w's variables, command and files for the addresses of other services.
func (t *translator) findCalls(w *draft) {
	hosts, env := t.hostsOf(w), w.Environment.ToMapping()
	add := func(c call) {
		if c.to = hosts[c.host]; c.to != nil && c.to != w {
			w.calls = append(w.calls, c)
			c.to.incoming = append(c.to.incoming, c)
		}
	}
	search := func(text string, o origin) {
		for _, c := range addressesIn(text) {
			if c.isPlausibleIn(o) {
				c.certain = c.isCertainIn(o)
				add(c)
			}
		}
	}
	byUpperName := map[string]string{}
	for name, value := range env {
		byUpperName[strings.ToUpper(name)] = value
	}
	delete(byUpperName, "PORT") // it is the service's own
	for _, name := range slices.Sorted(maps.Keys(env)) {
		if !addressVariable().MatchString(name) {
			search(env[name], inVariable)
			continue
		}
		search(env[name], inAddressVariable)
		port, _ := strconv.Atoi(byUpperName[strings.ToUpper(hostVariable().ReplaceAllString(name, "PORT"))])
		add(call{host: strings.ToLower(env[name]), port: port, certain: true})
	}
	search(strings.Join(w.commandLine(), " "), inCommandOrFile)
	for _, text := range w.mountedTexts() {
		search(text, inCommandOrFile)
	}
}

// mountedTexts returns the contents of the project's files that w mounts.
func (w *draft) mountedTexts() (texts []string) {
	for _, m := range w.mounts {
		for _, name := range slices.Sorted(maps.Keys(m.files)) {
			texts = append(texts, string(m.files[name]))
		}
	}
	return texts
}

// callsTo returns the calls to w, beginning with the certain ones.
func callsTo(w *draft) (calls []call) {
	for _, certain := range []bool{true, false} {
		for _, c := range w.incoming {
			if c.certain == certain {
				calls = append(calls, c)
			}
		}
	}
	return calls
}

// aliases returns the host names that w needs besides those that its application gives it. It also lists w and the
// services that it is known to call, so that their names never reach another service, even before they are deployed.
// It lists no more than that, because a change restarts w.
func (t *translator) aliases(w *draft) object {
	aliases, called := object{}, map[string]bool{}
	for _, c := range w.calls {
		called[c.host] = true
	}
	for host, to := range t.hostsOf(w) {
		if to.kind != workload.ServiceWorkload {
			continue
		}
		mayBeNeeded := w.mayCallAnything() && !t.impliesName(host, to)
		if mayBeNeeded || called[host] || w.isOrDependsOn(to) {
			aliases[host] = to.name
		}
	}
	return aliases
}

// mayCallAnything reports whether w may call services that its settings do not name. A well-known server does not.
func (w *draft) mayCallAnything() bool { return w.server.port == 0 }

func (w *draft) isOrDependsOn(other *draft) bool {
	_, depends := w.DependsOn[other.Name]
	return depends || w == other
}

// impliesName reports whether a host name leads to a service of the application without an alias.
func (t *translator) impliesName(host string, to *draft) bool {
	return host == to.name || t.application+"-"+strings.ReplaceAll(host, "_", "-") == to.name
}
