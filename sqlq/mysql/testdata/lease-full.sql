CREATE TABLE IF NOT EXISTS `jobs` (
    `id` BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY,
    `retry_after` DATETIME(6) NOT NULL DEFAULT (UTC_TIMESTAMP(6)),
    `locked_until` DATETIME(6),
    `processed_at` DATETIME(6),
    `attempt` INT NOT NULL DEFAULT 1,
    `priority` INT NOT NULL DEFAULT 0,
    `queue` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin NOT NULL,
    `msg_key` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
    `headers` JSON,
    `cause` TEXT CHARACTER SET utf8mb4,
    `payload` LONGBLOB NOT NULL,
    KEY `jobs_claim` (`queue`, `processed_at`, `priority` DESC, `retry_after`, `id`),
    KEY `jobs_processed` (`queue`, `processed_at`)
) ENGINE=InnoDB;

-- publish :group :delay :priority :headers :key :payload
INSERT INTO `jobs` (`queue`, `attempt`, `retry_after`, `priority`, `headers`, `msg_key`, `payload`) VALUES (?, 1, (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), ?, ?, ?, ?);

-- publish with an id :id :group :delay :priority :headers :key :payload
INSERT INTO `jobs` (`id`, `queue`, `attempt`, `retry_after`, `priority`, `headers`, `msg_key`, `payload`) VALUES (?, ?, 1, (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), ?, ?, ?, ?);

-- due :group :levels :levels :floor_id :floors :priority :group :levels :levels :floor_id :floors :priority :group :levels :group :levels :floor_id :floors :priority
SELECT MIN(settle_a), MIN(CASE WHEN settle_a > 0 THEN settle_a END) FROM (SELECT settle_a FROM (SELECT /*+ NO_ICP(t) */ COALESCE(TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), t.`locked_until`), 0) AS settle_a, t.`attempt` IS NULL AS settle_row FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE t.`queue` = ? AND t.`processed_at` IS NULL AND t.`retry_after` <= UTC_TIMESTAMP(6) AND (t.`priority` IN ? AND t.`retry_after` <= UTC_TIMESTAMP(6) OR t.`priority` NOT IN ?) AND (? IS NULL OR ? OR t.`priority` <> ? AND /*M! NOT */ FALSE) ORDER BY t.`priority` DESC, t.`retry_after`, t.`id` LIMIT 1000) AS l0 UNION ALL SELECT settle_a FROM (SELECT /*+ NO_ICP(t) */ 0 AS settle_a, t.`attempt` IS NULL AS settle_row FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE t.`queue` = ? AND t.`processed_at` IS NULL AND t.`retry_after` <= UTC_TIMESTAMP(6) AND (t.`priority` IN ? AND t.`retry_after` <= UTC_TIMESTAMP(6) OR t.`priority` NOT IN ?) AND (? IS NULL OR ? OR t.`priority` <> ? AND /*M! NOT */ FALSE) AND (t.`locked_until` IS NULL OR t.`locked_until` <= UTC_TIMESTAMP(6)) ORDER BY t.`priority` DESC, t.`retry_after`, t.`id` LIMIT 1) AS l1 UNION ALL SELECT settle_a FROM (SELECT (SELECT TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), t.`retry_after`) FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE t.`queue` = ? AND t.`processed_at` IS NULL AND t.`priority` = v.p AND t.`retry_after` > UTC_TIMESTAMP(6) ORDER BY t.`priority` DESC, t.`retry_after`, t.`id` LIMIT 1) AS settle_a FROM JSON_TABLE(JSON_ARRAY ?, '$[*]' COLUMNS (p BIGINT PATH '$')) AS v) AS l2 UNION ALL SELECT settle_a FROM (SELECT MIN(TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), t.`retry_after`)) AS settle_a FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE t.`queue` = ? AND t.`processed_at` IS NULL AND t.`priority` NOT IN ? AND t.`retry_after` > UTC_TIMESTAMP(6) AND (? IS NULL OR ? OR t.`priority` <> ? AND /*M! NOT */ FALSE)) AS l3) AS a;

-- due soon :group :delay :levels :delay :levels :floor_id :floors :priority :limit
SELECT /*+ NO_ICP(t) */ GREATEST(GREATEST(0, COALESCE(TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), t.`retry_after`), 0)), COALESCE(TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), t.`locked_until`), 0)) FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE t.`queue` = ? AND t.`processed_at` IS NULL AND t.`retry_after` <= UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND AND (t.`priority` IN ? AND t.`retry_after` <= UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND OR t.`priority` NOT IN ?) AND (? IS NULL OR ? OR t.`priority` <> ? AND /*M! NOT */ FALSE) ORDER BY t.`priority` DESC, t.`retry_after`, t.`id` LIMIT ?;

-- due in which groups :delay :delay :groups :delay :delay :delay :delay :delay
SELECT s.settle_n - 1 FROM (SELECT s.*, (SELECT t.`priority` FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE (t.`locked_until` IS NULL OR t.`locked_until` <= (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND)) AND t.`queue` = CONVERT(s.settle_group USING utf8mb4) COLLATE utf8mb4_bin AND t.`processed_at` IS NULL AND s.settle_n > 0 ORDER BY t.`queue`, t.`priority` DESC, t.`retry_after`, t.`id` LIMIT 1) AS settle_high, (SELECT t.`priority` FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE (t.`locked_until` IS NULL OR t.`locked_until` <= (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND)) AND t.`queue` = CONVERT(s.settle_group USING utf8mb4) COLLATE utf8mb4_bin AND t.`processed_at` IS NULL AND s.settle_n > 0 ORDER BY t.`queue` DESC, t.`priority` LIMIT 1) AS settle_low FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_group VARCHAR(4096) CHARACTER SET utf8mb4 PATH '$')) AS s LIMIT 2147483647) AS s WHERE CASE WHEN s.settle_high IS NULL THEN FALSE WHEN IF(CAST(s.settle_high AS DECIMAL(21)) - s.settle_low <= 4, FALSE, NOT ((SELECT 1 FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE (t.`locked_until` IS NULL OR t.`locked_until` <= (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND)) AND t.`queue` = CONVERT(s.settle_group USING utf8mb4) COLLATE utf8mb4_bin AND t.`processed_at` IS NULL AND s.settle_n > 0 LIMIT 100, 1) IS NOT NULL)) THEN (SELECT 1 FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE (t.`locked_until` IS NULL OR t.`locked_until` <= (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND)) AND t.`queue` = CONVERT(s.settle_group USING utf8mb4) COLLATE utf8mb4_bin AND t.`processed_at` IS NULL AND s.settle_n > 0 AND t.`retry_after` <= UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND LIMIT 1) IS NOT NULL WHEN CAST(s.settle_high AS DECIMAL(21)) - s.settle_low <= 100 THEN (SELECT 1 FROM JSON_TABLE(CONCAT('[0', REPEAT(',0', LEAST(CAST(s.settle_high AS DECIMAL(21)) - s.settle_low, 100)), ']'), '$[*]' COLUMNS (n FOR ORDINALITY)) AS k WHERE (SELECT t.`retry_after` <= UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE (t.`locked_until` IS NULL OR t.`locked_until` <= (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND)) AND t.`queue` = CONVERT(s.settle_group USING utf8mb4) COLLATE utf8mb4_bin AND t.`processed_at` IS NULL AND s.settle_n > 0 AND t.`priority` = s.settle_low + CAST(k.n - 1 AS SIGNED) ORDER BY t.`queue`, t.`priority` DESC, t.`retry_after`, t.`id` LIMIT 1) LIMIT 1) IS NOT NULL ELSE TRUE END;

-- claim :lease :group :levels :levels :floor_id :floors :priority :limit
SELECT /*+ NO_ICP(t) */ t.`id`, t.`payload`, CAST(LEAST(GREATEST(COALESCE(t.`attempt`, 1), 1), 2147483646) + 1 AS SIGNED), CAST((UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND) AS CHAR), COALESCE(TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', t.`retry_after`), -9223372036854775808), t.`priority`, t.`headers`, t.`msg_key` FROM `jobs` AS t FORCE INDEX FOR JOIN (`jobs_claim`) WHERE t.`queue` = ? AND t.`processed_at` IS NULL AND t.`retry_after` <= UTC_TIMESTAMP(6) AND (t.`priority` IN ? AND t.`retry_after` <= UTC_TIMESTAMP(6) OR t.`priority` NOT IN ?) AND (? IS NULL OR ? OR t.`priority` <> ? AND /*M! NOT */ FALSE) AND (t.`locked_until` IS NULL OR t.`locked_until` <= UTC_TIMESTAMP(6)) ORDER BY t.`priority` DESC, t.`retry_after`, t.`id` LIMIT ? FOR UPDATE SKIP LOCKED;

-- mark :token :ids
UPDATE `jobs` SET `attempt` = LEAST(GREATEST(COALESCE(`attempt`, 1), 1), 2147483646) + 1, `locked_until` = ? WHERE `id` IN ?;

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
UPDATE `jobs` SET `processed_at` = UTC_TIMESTAMP(6), `retry_after` = (CASE WHEN `retry_after` > CAST('1970-01-01 00:00:00' AS DATETIME(6)) THEN `retry_after` ELSE CAST('1970-01-01 00:00:00' AS DATETIME(6)) END + INTERVAL 1752000 HOUR), `locked_until` = NULL WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;

-- ack many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE SET `processed_at` = UTC_TIMESTAMP(6), `retry_after` = (CASE WHEN `retry_after` > CAST('1970-01-01 00:00:00' AS DATETIME(6)) THEN `retry_after` ELSE CAST('1970-01-01 00:00:00' AS DATETIME(6)) END + INTERVAL 1752000 HOUR), `locked_until` = NULL;

-- ack plainly :ids :attempt :token :limit
UPDATE `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) SET `processed_at` = UTC_TIMESTAMP(6), `retry_after` = (CASE WHEN `retry_after` > CAST('1970-01-01 00:00:00' AS DATETIME(6)) THEN `retry_after` ELSE CAST('1970-01-01 00:00:00' AS DATETIME(6)) END + INTERVAL 1752000 HOUR), `locked_until` = NULL WHERE `id` IN ? AND `id` = `id` AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;
SET @settle_matched = ~0 + (ROW_COUNT() <> ?);

-- drop :cause :id :attempt :token
UPDATE `jobs` SET `processed_at` = UTC_TIMESTAMP(6), `retry_after` = (CASE WHEN `retry_after` > CAST('1970-01-01 00:00:00' AS DATETIME(6)) THEN `retry_after` ELSE CAST('1970-01-01 00:00:00' AS DATETIME(6)) END + INTERVAL 1752000 HOUR), `locked_until` = NULL, `cause` = ? WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;

-- drop many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE SET `processed_at` = UTC_TIMESTAMP(6), `retry_after` = (CASE WHEN `retry_after` > CAST('1970-01-01 00:00:00' AS DATETIME(6)) THEN `retry_after` ELSE CAST('1970-01-01 00:00:00' AS DATETIME(6)) END + INTERVAL 1752000 HOUR), `locked_until` = NULL, `cause` = s.settle_cause;

-- drop plainly :cause :ids :attempt :token :limit
UPDATE `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) SET `processed_at` = UTC_TIMESTAMP(6), `retry_after` = (CASE WHEN `retry_after` > CAST('1970-01-01 00:00:00' AS DATETIME(6)) THEN `retry_after` ELSE CAST('1970-01-01 00:00:00' AS DATETIME(6)) END + INTERVAL 1752000 HOUR), `locked_until` = NULL, `cause` = ? WHERE `id` IN ? AND `id` = `id` AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;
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

-- deadletter :cause :id :attempt :token
INSERT INTO `jobs_dead` (`id`, `retry_after`, `locked_until`, `processed_at`, `attempt`, `priority`, `queue`, `msg_key`, `headers`, `cause`, `payload`) SELECT IF((SELECT COUNT(*) FROM `jobs_dead` AS x WHERE x.`id` = t.`id`) > 0, NULL, t.`id`), UTC_TIMESTAMP(6), NULL, `processed_at`, `attempt`, `priority`, `queue`, `msg_key`, `headers`, ?, `payload` FROM `jobs` AS t WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;

-- deadletter :id :attempt :token
DELETE FROM `jobs` WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;

-- deadletter many :rows :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
INSERT INTO `jobs_dead` (`id`, `retry_after`, `locked_until`, `processed_at`, `attempt`, `priority`, `queue`, `msg_key`, `headers`, `cause`, `payload`) SELECT IF((SELECT COUNT(*) FROM `jobs_dead` AS x WHERE x.`id` = t.`id`) > 0, NULL, t.`id`), UTC_TIMESTAMP(6), NULL, t.`processed_at`, t.`attempt`, t.`priority`, t.`queue`, t.`msg_key`, t.`headers`, s.settle_cause, t.`payload` FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE;
DELETE t FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE;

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
UPDATE `jobs` SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), `attempt` = ? - 1, `locked_until` = NULL WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;

-- defer many :rows :rows
SELECT s.settle_n - 1 FROM JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE FOR UPDATE /*!80000 OF t */;
UPDATE JSON_TABLE(?, '$[*]' COLUMNS (settle_n FOR ORDINALITY, settle_id BIGINT PATH '$[0]', settle_attempt BIGINT PATH '$[1]', settle_token VARCHAR(32) PATH '$[2]', settle_delay BIGINT PATH '$[3]', settle_cause TEXT CHARACTER SET utf8mb4 PATH '$[4]', settle_next_token VARCHAR(32) PATH '$[5]')) AS s STRAIGHT_JOIN `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) ON t.`id` = s.settle_id AND (t.`attempt` = s.settle_attempt AND t.`locked_until` = CAST(s.settle_token AS DATETIME(6))) IS TRUE SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (s.settle_delay) MICROSECOND), `attempt` = s.settle_attempt - 1, `locked_until` = NULL;

-- defer plainly :delay :attempt :ids :attempt :token :limit
UPDATE `jobs` AS t FORCE INDEX FOR JOIN (`PRIMARY`) SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), `attempt` = ? - 1, `locked_until` = NULL WHERE `id` IN ? AND `id` = `id` AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;
SET @settle_matched = ~0 + (ROW_COUNT() <> ?);

-- put off :delay :attempt :id :attempt :token
UPDATE `jobs` SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), `locked_until` = NULL, `attempt` = ? - 1 WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;

-- put off :delay :id :attempt :token
UPDATE `jobs` SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), `locked_until` = NULL WHERE `id` = ? AND (`attempt` = ? AND `locked_until` = ?) IS TRUE;

-- set aside :delay :id
UPDATE `jobs` SET `retry_after` = (UTC_TIMESTAMP(6) + INTERVAL (?) MICROSECOND), `locked_until` = NULL WHERE `id` = ?;

-- committed :transaction
SELECT CASE WHEN EXISTS (SELECT 1 FROM information_schema.PROCESSLIST WHERE ID = ?) THEN NULL ELSE 2 END;

