CREATE TABLE IF NOT EXISTS `jobs` (
    `id` BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY,
    `retry_after` DATETIME(6) NOT NULL DEFAULT (UTC_TIMESTAMP(6)),
    `locked_until` DATETIME(6),
    `attempt` INT NOT NULL DEFAULT 1,
    `queue` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin NOT NULL,
    `headers` JSON,
    `cause` TEXT CHARACTER SET utf8mb4,
    `payload` LONGBLOB NOT NULL,
    KEY `jobs_claim` (`queue`, `retry_after`, `id`),
    KEY `jobs_held` (`queue`, `locked_until`)
) ENGINE=InnoDB;

-- publish :group :delay :headers :payload
INSERT INTO `jobs` (`queue`, `attempt`, `retry_after`, `headers`, `payload`) VALUES (?, 1, (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), ?, ?);

-- publish with an id :id :group :delay :headers :payload
INSERT INTO `jobs` (`id`, `queue`, `attempt`, `retry_after`, `headers`, `payload`) VALUES (?, ?, 1, (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), ?, ?);

-- due :group :floor :floor :floor :floor :floor_id :group :floor :floor :floor :floor :floor_id :group
SELECT MIN(settle_a), MIN(CASE WHEN settle_a > 0 THEN settle_a END) FROM (SELECT settle_a FROM (SELECT /*+ NO_ICP(t) */ COALESCE(TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), t.`locked_until`), 0) AS settle_a, t.`attempt` IS NULL AS settle_row FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE t.`queue` = ? AND t.`retry_after` <= UTC_TIMESTAMP(6) AND (? IS NULL OR ? = -9223372036854775808 OR t.`retry_after` > TIMESTAMPADD(MICROSECOND, ?, '1970-01-01 00:00:00') OR t.`retry_after` = TIMESTAMPADD(MICROSECOND, ?, '1970-01-01 00:00:00') AND t.`id` >= ?) ORDER BY t.`retry_after`, t.`id` LIMIT 1000) AS l0 UNION ALL SELECT settle_a FROM (SELECT /*+ NO_ICP(t) */ 0 AS settle_a, t.`attempt` IS NULL AS settle_row FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE t.`queue` = ? AND t.`retry_after` <= UTC_TIMESTAMP(6) AND (? IS NULL OR ? = -9223372036854775808 OR t.`retry_after` > TIMESTAMPADD(MICROSECOND, ?, '1970-01-01 00:00:00') OR t.`retry_after` = TIMESTAMPADD(MICROSECOND, ?, '1970-01-01 00:00:00') AND t.`id` >= ?) AND (t.`locked_until` IS NULL OR t.`locked_until` <= UTC_TIMESTAMP(6)) ORDER BY t.`retry_after`, t.`id` LIMIT 1) AS l1 UNION ALL SELECT settle_a FROM (SELECT TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), t.`retry_after`) AS settle_a, t.`attempt` IS NULL AS settle_row FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE t.`queue` = ? AND t.`retry_after` > UTC_TIMESTAMP(6) ORDER BY t.`retry_after`, t.`id` LIMIT 1) AS l2) AS a;

-- due soon :group :delay :floor :floor :floor :floor :floor_id :limit
SELECT /*+ NO_ICP(t) */ GREATEST(GREATEST(0, COALESCE(TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), t.`retry_after`), 0)), COALESCE(TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), t.`locked_until`), 0)) FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE t.`queue` = ? AND t.`retry_after` <= UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND AND (? IS NULL OR ? = -9223372036854775808 OR t.`retry_after` > TIMESTAMPADD(MICROSECOND, ?, '1970-01-01 00:00:00') OR t.`retry_after` = TIMESTAMPADD(MICROSECOND, ?, '1970-01-01 00:00:00') AND t.`id` >= ?) ORDER BY t.`retry_after`, t.`id` LIMIT ?;

-- due in which groups :groups :delay :delay
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_group VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$')) AS s WHERE (SELECT t.`retry_after` <= UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE (t.`locked_until` IS NULL OR t.`locked_until` <= (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND)) AND t.`queue` = CONVERT(s.settle_group USING utf8mb4) COLLATE utf8mb4_bin AND s.settle_n > 0 ORDER BY t.`queue`, t.`retry_after`, t.`id` LIMIT 1);

-- guard :group
SELECT GET_LOCK(CONCAT('settle:', SHA2(CONCAT(CAST(DATABASE() AS BINARY), '/fifo/', CAST('jobs' AS BINARY), '/', CAST(? AS BINARY)), 224)), 10);

-- claim :lease :group :group :group
SELECT t.`id`, t.`payload`, CAST(LEAST(GREATEST(COALESCE(t.`attempt`, 1), 1), 2147483646) + 1 AS SIGNED), CAST((UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND) AS CHAR), COALESCE(TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', t.`retry_after`), -9223372036854775808), t.`headers` FROM (SELECT t.`id` AS settle_id FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE `queue` = ? AND t.`retry_after` <= UTC_TIMESTAMP(6) AND ((SELECT o.`locked_until` FROM `jobs` AS o FORCE INDEX (`jobs_held`) WHERE o.`queue` = ? ORDER BY o.`locked_until` DESC LIMIT 1) > UTC_TIMESTAMP(6)) IS NOT TRUE ORDER BY t.`retry_after`, t.`id` LIMIT 1) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id WHERE t.`queue` = ? AND t.`retry_after` <= UTC_TIMESTAMP(6) AND (t.`locked_until` IS NULL OR t.`locked_until` <= UTC_TIMESTAMP(6)) FOR UPDATE /*!80000 OF t */ SKIP LOCKED;

-- mark :token :ids
UPDATE `jobs` SET `attempt` = LEAST(GREATEST(COALESCE(`attempt`, 1), 1), 2147483646) + 1, `locked_until` = ? WHERE `id` IN ?;

-- unguard :group
SELECT RELEASE_LOCK(CONCAT('settle:', SHA2(CONCAT(CAST(DATABASE() AS BINARY), '/fifo/', CAST('jobs' AS BINARY), '/', CAST(? AS BINARY)), 224)));

-- renew :next_token :id :attempt :token
UPDATE `jobs` SET `locked_until` = ? WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;

-- renew many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE SET `locked_until` = CAST(s.settle_next_token AS DATETIME(6));

-- holding :rows :rows
SELECT m.settle_n, f.settle_n IS NOT NULL FROM (SELECT s.settle_n - 1 AS settle_n FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE LIMIT 1000000) AS m LEFT JOIN (SELECT s.settle_n - 1 AS settle_n FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE LIMIT 1000000 FOR UPDATE /*!80000 OF t */ SKIP LOCKED) AS f ON f.settle_n = m.settle_n;

-- holding :rows :rows
SELECT m.settle_n, f.settle_n IS NOT NULL FROM (SELECT s.settle_n - 1 AS settle_n FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE LIMIT 1000000) AS m LEFT JOIN (SELECT s.settle_n - 1 AS settle_n FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE LIMIT 1000000 FOR UPDATE /*!80000 OF t */ SKIP LOCKED) AS f ON f.settle_n = m.settle_n;

-- ack :id :attempt :token
DELETE FROM `jobs` WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;

-- ack many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
DELETE t FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE;

-- ack plainly :ids :attempt :token :limit
DELETE t FROM `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) WHERE `id` IN ? AND `id` = `id` AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;
SET @settle_matched = ~0 + (ROW_COUNT() <> ?);

-- drop :id :attempt :token
DELETE FROM `jobs` WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;

-- drop many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
DELETE t FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE;

-- drop plainly :ids :attempt :token :limit
DELETE t FROM `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) WHERE `id` IN ? AND `id` = `id` AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;
SET @settle_matched = ~0 + (ROW_COUNT() <> ?);

-- retry :cause :id :attempt :token
UPDATE `jobs` SET `locked_until` = NULL, `cause` = ? WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;

-- retry many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE SET `locked_until` = NULL, `cause` = s.settle_cause;

-- retry plainly :cause :ids :attempt :token :limit
UPDATE `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) SET `locked_until` = NULL, `cause` = ? WHERE `id` IN ? AND `id` = `id` AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;
SET @settle_matched = ~0 + (ROW_COUNT() <> ?);

-- retryafter :delay :cause :id :attempt :token
UPDATE `jobs` SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), `locked_until` = NULL, `cause` = ? WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;

-- retryafter many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (s.settle_delay) MICROSECOND), `locked_until` = NULL, `cause` = s.settle_cause;

-- retryafter plainly :delay :cause :ids :attempt :token :limit
UPDATE `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), `locked_until` = NULL, `cause` = ? WHERE `id` IN ? AND `id` = `id` AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;
SET @settle_matched = ~0 + (ROW_COUNT() <> ?);

-- deadletter :dead :group :group :cause :id :attempt :token
UPDATE `jobs` SET `queue` = ?, `headers` = CASE WHEN COALESCE(CAST(`headers` AS BINARY), '') IN ('', 'null', '[]') THEN JSON_OBJECT('x-settle-dead-from', CONVERT(? USING utf8mb4)) WHEN JSON_TYPE(IF(JSON_VALID(`headers`), `headers`, NULL)) = 'OBJECT' THEN JSON_SET(`headers`, '$."x-settle-dead-from"', CONVERT(? USING utf8mb4)) ELSE `headers` END, `locked_until` = NULL, `retry_after` = UTC_TIMESTAMP(6), `cause` = ? WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;

-- deadletter many :rows :rows :dead :group :group
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE SET `queue` = ?, `headers` = CASE WHEN COALESCE(CAST(`headers` AS BINARY), '') IN ('', 'null', '[]') THEN JSON_OBJECT('x-settle-dead-from', CONVERT(? USING utf8mb4)) WHEN JSON_TYPE(IF(JSON_VALID(`headers`), `headers`, NULL)) = 'OBJECT' THEN JSON_SET(`headers`, '$."x-settle-dead-from"', CONVERT(? USING utf8mb4)) ELSE `headers` END, `locked_until` = NULL, `retry_after` = UTC_TIMESTAMP(6), `cause` = s.settle_cause;

-- deadletter plainly :dead :group :group :cause :ids :attempt :token :limit
UPDATE `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) SET `queue` = ?, `headers` = CASE WHEN COALESCE(CAST(`headers` AS BINARY), '') IN ('', 'null', '[]') THEN JSON_OBJECT('x-settle-dead-from', CONVERT(? USING utf8mb4)) WHEN JSON_TYPE(IF(JSON_VALID(`headers`), `headers`, NULL)) = 'OBJECT' THEN JSON_SET(`headers`, '$."x-settle-dead-from"', CONVERT(? USING utf8mb4)) ELSE `headers` END, `locked_until` = NULL, `retry_after` = UTC_TIMESTAMP(6), `cause` = ? WHERE `id` IN ? AND `id` = `id` AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;
SET @settle_matched = ~0 + (ROW_COUNT() <> ?);

-- release :attempt :id :attempt :token
UPDATE `jobs` SET `attempt` = ? - 1, `locked_until` = NULL WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;

-- release many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE SET `attempt` = s.settle_attempt - 1, `locked_until` = NULL;

-- release plainly :attempt :ids :attempt :token :limit
UPDATE `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) SET `attempt` = ? - 1, `locked_until` = NULL WHERE `id` IN ? AND `id` = `id` AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;
SET @settle_matched = ~0 + (ROW_COUNT() <> ?);

-- free :id :attempt :token
UPDATE `jobs` SET `locked_until` = NULL WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;

-- free many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE SET `locked_until` = NULL;

-- free plainly :ids :attempt :token :limit
UPDATE `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) SET `locked_until` = NULL WHERE `id` IN ? AND `id` = `id` AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;
SET @settle_matched = ~0 + (ROW_COUNT() <> ?);

-- snooze :delay :attempt :id :attempt :token
UPDATE `jobs` SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), `attempt` = ? - 1, `locked_until` = NULL WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;

-- snooze many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (s.settle_delay) MICROSECOND), `attempt` = s.settle_attempt - 1, `locked_until` = NULL;

-- snooze plainly :delay :attempt :ids :attempt :token :limit
UPDATE `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), `attempt` = ? - 1, `locked_until` = NULL WHERE `id` IN ? AND `id` = `id` AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;
SET @settle_matched = ~0 + (ROW_COUNT() <> ?);

-- defer :delay :attempt :id :attempt :token
UPDATE `jobs` SET `locked_until` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), `attempt` = ? - 1 WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;

-- defer many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE SET `locked_until` = (UTC_TIMESTAMP(6) + INTERVAL (s.settle_delay) MICROSECOND), `attempt` = s.settle_attempt - 1;

-- defer plainly :delay :attempt :ids :attempt :token :limit
UPDATE `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) SET `locked_until` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), `attempt` = ? - 1 WHERE `id` IN ? AND `id` = `id` AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;
SET @settle_matched = ~0 + (ROW_COUNT() <> ?);

-- retry in place :delay :cause :id :attempt :token
UPDATE `jobs` SET `locked_until` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), `cause` = ? WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;

-- snooze in place :delay :attempt :cause :cause :id :attempt :token
UPDATE `jobs` SET `locked_until` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), `attempt` = ? - 1, `cause` = CASE WHEN `cause` LIKE CONCAT(COALESCE(CAST(? AS BINARY), ''), COALESCE(CAST('%' AS BINARY), '')) THEN `cause` ELSE ? END WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;

-- put off :delay :attempt :id :attempt :token
UPDATE `jobs` SET `locked_until` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), `attempt` = ? - 1 WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;

-- put off :delay :id :attempt :token
UPDATE `jobs` SET `locked_until` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND) WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;

-- set aside :delay :id
UPDATE `jobs` SET `locked_until` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND) WHERE `id` = ?;

-- committed :transaction
SELECT CASE WHEN EXISTS (SELECT 1 FROM information_schema.PROCESSLIST WHERE ID = ?) THEN NULL ELSE 2 END;

