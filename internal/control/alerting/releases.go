package alerting

import (
	"cmp"
	"time"
)

// releaseLog turns successive states of the releases into news. Its first observation is no news.
type releaseLog struct {
	known map[string]bool // by condition key; nil before the first observation
}

// observe returns those of the current facts that did not hold at the previous call. A revision's return after an
// automatic rollback is no news.
func (l *releaseLog) observe(facts []Alert) (news []Alert) {
	previous := l.known
	l.known = make(map[string]bool, len(facts))
	for _, a := range facts {
		key := a.conditionKey()
		l.known[key] = true
		alertReportsIt := a.Details["rolled_back"] != ""
		if previous != nil && !previous[key] && !alertReportsIt {
			news = append(news, a)
		}
	}
	return news
}

// announceReleases queues what has changed for the receivers that people read.
func (t *term) announceReleases(now time.Time) {
	wanted := false
	for _, o := range t.outboxes {
		wanted = wanted || o.receiver.wantsReleases()
	}
	if !wanted || t.cfg.Releases == nil {
		t.releases = releaseLog{}
		return
	}
	routes := newRoutes(t.outboxes)
	for _, a := range t.releases.observe(t.cfg.Releases()) {
		a.Owner, a.Since = cmp.Or(t.cfg.OwnerOf(a.Service), DefaultOwner), now
		for _, name := range routes.receiversOf(a.Owner) {
			if o := t.outboxes[name]; o.receiver.wantsReleases() {
				o.announce(a, now)
			}
		}
	}
}
