package routeclient

// Writes counts the files that were written whole.
func (c *Client) Writes() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.writes
}
