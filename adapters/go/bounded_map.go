package forebay

import "sync"

// Bounds the memory of an application that puts its values into the text.
const maxEntries = 4096

// boundedMap is a concurrent map that drops a random entry when it is full.
type boundedMap[V any] struct {
	mutex   sync.RWMutex
	entries map[string]V
}

// get returns the zero value for a missing key.
func (m *boundedMap[V]) get(key string) V {
	m.mutex.RLock()
	defer m.mutex.RUnlock()
	return m.entries[key]
}

func (m *boundedMap[V]) set(key string, value V) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	if m.entries == nil {
		m.entries = map[string]V{}
	}
	if _, known := m.entries[key]; !known && len(m.entries) == maxEntries {
		for victim := range m.entries {
			delete(m.entries, victim)
			break
		}
	}
	m.entries[key] = value
}
