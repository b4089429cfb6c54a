package consume

// LockLimiter is exported for the tests that import the database packages.
type LockLimiter = lockLimiter
