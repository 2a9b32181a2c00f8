package service

// NewestServing returns the newest revision that has traffic, or the zero value.
func (c Catalog) NewestServing(revs []Revision) Revision {
	return newestRevision(revs, func(r Revision) bool { return c.Serves(r.Name) })
}
