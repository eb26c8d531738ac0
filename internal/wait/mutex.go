package wait

import "sync"

// Mutex is a lock whose holder may wait for the network or a timer. A goroutine that waits for a sync.Mutex
// stops the fake clock of testing/synctest, so such a holder would never wake up. The zero value is unlocked.
type Mutex struct {
	create sync.Once
	held   chan struct{} // has an element while the lock is held
}

// Lock waits for the lock.
func (m *Mutex) Lock() {
	m.create.Do(func() { m.held = make(chan struct{}, 1) })
	m.held <- struct{}{}
}

// Unlock releases the lock, which must be held.
func (m *Mutex) Unlock() {
	select {
	case <-m.held:
	default:
		panic("unlock of an unlocked wait.Mutex")
	}
}
