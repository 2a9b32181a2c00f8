package view

// Tag is a name for some of the revisions that a service's route leads to.
type Tag struct {
	Name      string   `json:"name"`
	Revisions []string `json:"revisions"` // sorted
}

// Tagged are the revisions that a tag names; none where there is no such tag.
func (s *Service) Tagged(name string) []string {
	if s == nil {
		return nil
	}
	for i := range s.Tags {
		if s.Tags[i].Name == name {
			return s.Tags[i].Revisions
		}
	}
	return nil
}
